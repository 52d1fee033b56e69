{{- if not (has (toString .Values.members) (list "1" "3" "5")) }}
{{- fail "members must be 1, 3 or 5" }}
{{- end }}
{{- $name := include "etchd.fullname" . }}
{{- if gt (len $name) 52 }}
{{- fail "the release name, including any name override, must be at most 52 characters, or Kubernetes can't label the pods" }}
{{- end }}
{{- if eq $name (include "etchd.headlessName" .) }}
{{- fail "service.headlessName must differ from the client Service's name" }}
{{- end }}
{{- $labels := include "etchd.memberLabels" . }}
{{- $scheme := include "etchd.scheme" . }}
{{- $hasPeers := gt (int .Values.members) 1 }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
  labels: {{ $labels }}
spec:
  replicas: {{ .Values.members }}
  serviceName: {{ include "etchd.headlessName" . | quote }}
  # No member is ready without a quorum, so all start at once. An upgrade still takes one after the other.
  podManagementPolicy: Parallel
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata:
      labels: {{ include "etchd.podLabels" (list . "member") }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "etchd.pod" . | nindent 6 }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
      {{- if not .Values.shareNodes }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {{ $labels }}}}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: {{ if .Values.shareNodes }}kubernetes.io/hostname{{ else }}topology.kubernetes.io/zone{{ end }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {{ $labels }}}
      containers:
        - name: etchd
          image: {{ include "etchd.image" . }}
          {{- include "etchd.env" . | nindent 10 }}
            {{- range .Values.extraEnvVars }}
            - {{ toJson . }}
            {{- end }}
          {{- include "etchd.container" . | nindent 10 }}
            - {name: data, mountPath: /var/lib/etcd}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
          command:
            - etchd
            - --name=$(POD)
            - --data-dir=/var/lib/etcd/data
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --advertise-client-urls={{ $scheme }}://$(POD).{{ include "etchd.domain" . }}:2379
            - --initial-advertise-peer-urls={{ $scheme }}://$(POD).{{ include "etchd.domain" . }}:2380
            - --auto-promote
            # With this, a member rejects ETCD_FORCE_NEW_CLUSTER in the ConfigMaps below, which reach every pod.
            - --force-new-cluster=false
            {{- if .Values.tls.secret }}
            {{- range list "" "peer-" }}
            - --{{ . }}cert-file=/etc/etchd/tls.crt
            - --{{ . }}key-file=/etc/etchd/tls.key
            - --{{ . }}trusted-ca-file=/etc/etchd/ca.crt
            - --{{ . }}client-cert-auth
            {{- end }}
            # A member is known by its common name, because DNS learns the address of a new pod late.
            - {{ required "tls.commonName must not be empty" .Values.tls.commonName | print "--peer-cert-allowed-cn=" | quote }}
            - --peer-skip-client-san-verification
            {{- end }}
            {{- range .Values.flags }}
            - {{ quote . }}
            {{- end }}
          # The last of these that exists says what a member without data does: see bootstrap.yaml.
          envFrom:
            - configMapRef: {name: {{ $name }}-new}
            - configMapRef: {name: {{ $name }}-formed, optional: true}
            - configMapRef: {name: {{ $name }}-join, optional: true}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # /livez also succeeds while the data is read, and without a quorum. A restart would help in neither case.
          livenessProbe: {httpGet: {port: metrics, path: /livez}, timeoutSeconds: 10, failureThreshold: 8}
          readinessProbe:
            httpGet: {port: metrics, path: /readyz}
            timeoutSeconds: 5
            periodSeconds: 5
            {{- if $hasPeers }}
            # Peers can't dial a new pod until its old address has expired from DNS caches, so a rollout must wait.
            # Unlike minReadySeconds, this also holds back node drains.
            initialDelaySeconds: {{ kindIs "invalid" .Values.readinessDelaySeconds | ternary 30 .Values.readinessDelaySeconds | int }}
            {{- end }}
          {{- if and $hasPeers (semverCompare ">=1.30-0" .Capabilities.KubeVersion.Version) }}
          # Keep serving until kube-proxy has stopped routing new connections here.
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          {{- end }}
          resources: {{ toJson .Values.resources }}
  volumeClaimTemplates:
    - metadata:
        name: data
        # Kubernetes refuses changes here. That also stops a rollback, and tools that only render the chart.
        annotations: {{- include "etchd.fixed" . | nindent 10 }}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ quote .Values.storage.size }}}}
        {{- with .Values.storage.class }}
        storageClassName: {{ eq (toString .) "-" | ternary "" . | quote }}
        {{- end }}
---
apiVersion: v1
kind: Service
metadata: {name: {{ quote $name }}, labels: {{ $labels }}}
spec:
  type: {{ (.Values.service).type | default "ClusterIP" | quote }}
  selector: {{ $labels }}
  ports: [{name: client, port: 2379}]
---
apiVersion: v1
kind: Service
metadata: {name: {{ include "etchd.headlessName" . | quote }}, labels: {{ $labels }}}
spec:
  clusterIP: None
  # The members have to find each other before they can be ready.
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports: [{name: client, port: 2379}, {name: peer, port: 2380}, {name: metrics, port: 2381}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: {{ quote $name }}, labels: {{ $labels }}}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {{ $labels }}}
