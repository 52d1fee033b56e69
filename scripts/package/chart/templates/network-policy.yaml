{{- if (.Values.networkPolicy).enabled }}
{{- $members := include "etchd.memberLabels" . }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: {{ include "etchd.fullname" . | quote }}, labels: {{ $members }}}
spec:
  podSelector: {matchLabels: {{ $members }}}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2379}]
      from:
        - podSelector: {matchLabels: { {{ include "etchd.labels" . }} }}
        {{- range .Values.networkPolicy.clientsFrom }}
        - {{ toJson . }}
        {{- end }}
    - ports: [{port: 2380}]
      from:
        - podSelector: {matchLabels: {{ $members }}}
    {{- /* A rule with an empty `from` would admit everyone. */}}
    {{- with .Values.networkPolicy.metricsFrom }}
    - ports: [{port: 2381}]
      from: {{ toJson . }}
    {{- end }}
{{- end }}
