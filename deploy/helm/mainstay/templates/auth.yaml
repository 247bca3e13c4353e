{{- /*
Members apply the root password only to a new cluster. For existing or restored data, this Job fails the release unless
it ends up with authentication enabled.
*/}}
{{- if and (.Values.auth).existingSecret (not .Values.restore.enabled) (not .Values.maintenance) }}
{{ include "mainstay.etcdctlHook" (dict "root" . "name" "auth" "weight" 2 "args" (list "auth" "enable") "asRoot" true) }}
{{- end }}
{{- /*
Members with data must start without the Secret, so their reference to it is optional. If it is missing, they get this
empty password, with which etcd does not create a cluster. Without any, it would create one without authentication.
*/}}
{{- if (.Values.auth).existingSecret }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "mainstay.metadata" (list . "-auth-guard" "member") | nindent 2 }}
data:
  MAINSTAY_INITIAL_ROOT_PASSWORD: ""
{{- end }}
