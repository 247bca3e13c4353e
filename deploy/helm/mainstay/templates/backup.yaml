{{- if and .Values.backup.enabled (not .Values.restore.enabled) }}
{{- $backup := .Values.backup }}
{{- $hasTls := ne .Values.tls.source "none" }}
{{- $secrets := dict "tls" (ternary (include "mainstay.clientSecret" .) "" $hasTls) "files" $backup.filesSecret }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "mainstay.metadata" (list . "-backup" "backup") | nindent 2 }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "mainstay.selector" (list . "backup") | nindent 6 }}
  template:
    metadata:
      {{- include "mainstay.podMetadata" (list . "backup") | nindent 6 }}
    spec:
      {{- include "mainstay.pod" . | nindent 6 }}
      {{- with .Values.nodeAffinity }}
      affinity:
        nodeAffinity: {{ toJson . }}
      {{- end }}
      {{- with $backup.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      containers:
        - name: backup
          {{- include "mainstay.container" . | nindent 10 }}
          command: [/usr/local/bin/etcdctl, backup]
          args:
            {{- include "mainstay.literalArgs" (list ($backup.s3 | default "/backup")) | trim | nindent 12 }}
            - --keep={{ $backup.keep }}
            - --metrics-addr=0.0.0.0:2382
            {{- include "mainstay.literalArgs" $backup.extraArgs | trim | nindent 12 }}
          env:
            - {name: ETCDCTL_ENDPOINTS, value: {{ include "mainstay.clientUrl" . | quote }}}
            {{- if $hasTls }}
            {{- include "mainstay.etcdctlTls" . | nindent 12 }}
            {{- end }}
            {{- if (.Values.auth).existingSecret }}
            {{- include "mainstay.etcdctlRoot" . | nindent 12 }}
            {{- end }}
          {{- with $backup.envSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: metrics, containerPort: 2382}
          resources: {{ toJson $backup.resources }}
          volumeMounts:
            # For `backup verify` and `backup restore --prefix`, run with kubectl exec.
            - {name: tmp, mountPath: /tmp}
            {{- if not $backup.s3 }}
            - {name: backup, mountPath: /backup}
            {{- end }}
            {{- include "mainstay.secretMounts" $secrets | trim | nindent 12 }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if not $backup.s3 }}
        - name: backup
          persistentVolumeClaim:
            claimName: {{ $backup.existingClaim | default (print (include "mainstay.name" .) "-backup") | quote }}
        {{- end }}
        {{- include "mainstay.secretVolumes" $secrets | trim | nindent 8 }}
{{- end }}
