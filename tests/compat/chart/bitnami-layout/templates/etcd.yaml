{{- $name := print .Release.Name "-etcd" }}
{{- $domain := print $name "-headless.default.svc.cluster.local" }}
{{- $labels := printf "{app.kubernetes.io/name: etcd, app.kubernetes.io/instance: %s, app.kubernetes.io/component: etcd}" .Release.Name }}
{{- $peers := list }}
{{- range until (int .Values.replicaCount) }}
{{- $peers = append $peers (printf "%s-%d=http://%s-%d.%s:2380" $name . $name . $domain) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata: {name: {{ $name }}}
stringData: {etcd-root-password: hunter2}
---
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}}
spec: {selector: {{ $labels }}, ports: [{port: 2379}]}
---
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}-headless}
spec: {selector: {{ $labels }}, ports: [{port: 2380}], clusterIP: None, publishNotReadyAddresses: true}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: {{ $name }}}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ $name }}-headless
  podManagementPolicy: Parallel
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata: {labels: {{ $labels }}}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 1001, runAsGroup: 1001, fsGroup: 1001, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: etcd
          image: localhost/etcd:3.6
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
          command:
            - etcd
            - --name=$(POD)
            - --data-dir=/bitnami/etcd/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --advertise-client-urls=http://$(POD).{{ $domain }}:2379
            - --initial-advertise-peer-urls=http://$(POD).{{ $domain }}:2380
            - --initial-cluster={{ join "," $peers }}
            - --initial-cluster-token=etcd-cluster-k8s
          ports: [{name: client, containerPort: 2379}]
          readinessProbe: {httpGet: {port: client, path: /readyz}}
          {{- if .Values.removeMemberOnContainerTermination }}
          lifecycle: {preStop: {exec: {command: [prestop.sh]}}}
          {{- end }}
          volumeMounts: [{name: data, mountPath: /bitnami/etcd}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Gi}}}
