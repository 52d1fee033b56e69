{{- /* Renders nothing. It rejects values that expose the data, before any resource changes. */}}

{{- /*
The peer port bypasses all client authentication. The chart can't close it unasked: generated certificates would get a
new CA at every `helm template`, and a NetworkPolicy would either block clients or open a default-deny namespace.
*/}}
{{- $authentication := ternary "auth.secret" "" (not (empty (.Values.auth).secret)) }}
{{- range $name, $value := include "etchd.settings" . | fromJson }}
{{- $isOff := has (lower $value) (list "" "0" "f" "false") }}
{{- if and (has $name (list "auth-token" "client-cert-auth" "trusted-ca-file")) (not $isOff) }}
{{- $authentication = print "--" $name }}
{{- end }}
{{- end }}
{{- if and $authentication (not (or .Values.tls.secret (.Values.networkPolicy).enabled .Values.allowOpenPeerPort)) }}
{{- fail (printf "%s protects only the client port, so any pod could read and change all data through the peer port. Set networkPolicy.enabled=true and list your clients in networkPolicy.clientsFrom, or set tls.secret for a new cluster. If something else restricts port 2380, set allowOpenPeerPort=true: see docs/kubernetes.md#protect-the-peer-port" $authentication) }}
{{- end }}

{{- /* A password is not enough: it crosses the network in clear, and is required only once the auth Job has succeeded. */}}
{{- with .Values.service }}
{{- if and (has .type (list "NodePort" "LoadBalancer")) (not (or $.Values.tls.secret .allowWithoutTLS)) }}
{{- fail (printf "service.type=%s without tls.secret would expose the data outside the Kubernetes cluster. Use ClusterIP, or set tls.secret for a new cluster. If only trusted clients can reach the Service, as with an internal load balancer, set service.allowWithoutTLS=true: see docs/kubernetes.md#expose-the-service" .type) }}
{{- end }}
{{- end }}
