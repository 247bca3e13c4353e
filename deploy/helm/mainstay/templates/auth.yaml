{{- /*
Members apply the root password only to a new cluster. For existing or restored data, this Job fails the release unless
it ends up with authentication enabled.
*/}}
{{- if and (.Values.auth).existingSecret (not .Values.restore.enabled) (not .Values.maintenance) }}
{{ include "mainstay.etcdctlHook" (dict "root" . "name" "auth" "weight" 2 "args" (list "auth" "enable") "asRoot" true) }}
{{- end }}
