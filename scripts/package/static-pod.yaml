# A single member that runs as a static pod, for clients on the same machine. The kubelet reads this file from
# /etc/kubernetes/manifests, and the seccomp profile from /var/lib/kubelet/seccomp/etchd.json.
apiVersion: v1
kind: Pod
metadata:
  name: etchd
  namespace: kube-system
spec:
  hostNetwork: true
  priorityClassName: system-node-critical
  securityContext:
    seccompProfile:
      type: Localhost
      localhostProfile: etchd.json
  containers:
    - name: etchd
      image: localhost/etchd
      imagePullPolicy: IfNotPresent
      command:
        - /usr/local/bin/etchd
        - --data-dir=/var/lib/etcd
        - --listen-client-urls=http://127.0.0.1:2379
        - --advertise-client-urls=http://127.0.0.1:2379
        - --listen-peer-urls=http://127.0.0.1:2380
        - --initial-advertise-peer-urls=http://127.0.0.1:2380
        - --initial-cluster=default=http://127.0.0.1:2380
        - --listen-metrics-urls=http://127.0.0.1:2381
      # Importing etcd data can take a long time. Until the import finishes, only /livez reports success.
      startupProbe:
        httpGet: {host: 127.0.0.1, port: 2381, path: /livez}
        periodSeconds: 5
        failureThreshold: 24
      livenessProbe:
        httpGet: {host: 127.0.0.1, port: 2381, path: /livez}
        periodSeconds: 10
        timeoutSeconds: 15
        failureThreshold: 8
      readinessProbe:
        httpGet: {host: 127.0.0.1, port: 2381, path: /readyz}
        timeoutSeconds: 15
      resources:
        requests: {cpu: 100m, memory: 100Mi}
      volumeMounts:
        - {name: data, mountPath: /var/lib/etcd}
  volumes:
    - name: data
      hostPath: {path: /var/lib/etchd/data, type: DirectoryOrCreate}
