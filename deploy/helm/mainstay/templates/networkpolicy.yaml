{{- if (.Values.networkPolicy).enabled }}
{{- $policy := .Values.networkPolicy }}
{{- $members := include "mainstay.selector" (list . "member") | fromYaml }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "mainstay.metadata" (list . "" "member") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{ toJson $members }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2379}]
      from:
        - podSelector:
            matchLabels: {{ omit $members "app.kubernetes.io/component" | toJson }}
        {{- range $policy.clientsFrom | default (list (dict "podSelector" dict)) }}
        - {{ toJson . }}
        {{- end }}
    - ports: [{port: 2380}]
      from:
        - podSelector:
            matchLabels: {{ toJson $members }}
    - ports: [{port: 2381}]
      from: {{ $policy.metricsFrom | default (list (dict "namespaceSelector" dict)) | toJson }}
{{- end }}
