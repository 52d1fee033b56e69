{{- /* Renders nothing. It rejects values that don't match the existing volumes before any resource changes. */}}
{{- $name := include "etchd.fullname" . }}
{{- $namespace := .Release.Namespace }}

{{- /*
An upgrade that renames a cluster, or replaces Bitnami's, deletes its StatefulSet and starts an empty one on new
volumes. A subchart can't tell that from adding a second cluster, so the user confirms the new name in addCluster.
*/}}
{{- if .Release.IsUpgrade }}
{{- $selector := include "etchd.memberLabels" . | fromYaml }}
{{- $isExpected := or (eq (.Values.addCluster | default "") $name) (lookup "v1" "ConfigMap" $namespace (print $name "-new")) }}
{{- range (lookup "apps/v1" "StatefulSet" $namespace "").items }}
{{- $sameRelease := eq (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $.Release.Name }}
{{- $isKept := eq .metadata.name $name | ternary (deepEqual .spec.selector.matchLabels $selector) $isExpected }}
{{- if and $sameRelease (not $isKept) }}
{{- if .spec.volumeClaimTemplates | toJson | contains "etchd/members" }}
{{- fail (printf "the chart can't change nameOverride or fullnameOverride of %s. To add a second cluster, see docs/kubernetes.md#names-and-subcharts" .metadata.name) }}
{{- else if include "etchd.isBitnami" .spec.template.metadata.labels }}
{{- fail (printf "an upgrade can't replace %s, which comes from another etcd chart: see docs/helm-from-bitnami.md" .metadata.name) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- /*
On Bitnami's volumes, too few members or other DNS names would convert the data and then find no quorum, and
additional members would bootstrap a second, empty cluster behind the same Service.
*/}}
{{- if not (lookup "v1" "ConfigMap" $namespace (print $name "-formed")) }}
{{- $labels := lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-0" $name) | dig "metadata" "labels" dict }}
{{- if include "etchd.isBitnami" $labels }}
{{- if ne (include "etchd.headlessName" .) (print $name "-headless") }}
{{- fail (printf "data-%s-0 comes from another etcd chart, so set service.headlessName=%s-headless: see docs/helm-from-bitnami.md" $name $name) }}
{{- end }}
{{- range until (int .Values.members) }}
{{- if not (lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-%d" $name .)) }}
{{- fail (printf "data-%s-%d does not exist, so set members to the old cluster's size: see docs/helm-from-bitnami.md" $name .) }}
{{- end }}
{{- end }}
{{- with lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-%d" $name (int .Values.members)) }}
{{- fail (printf "%s exists, so set members to the old cluster's size, or delete that PVC if a scale-down left it behind" .metadata.name) }}
{{- end }}
{{- end }}
{{- end }}
