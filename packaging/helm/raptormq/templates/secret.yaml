{{- if eq .Values.auth.adminUser .Values.auth.serverUser }}
{{- fail "auth.adminUser and auth.serverUser must be different users" }}
{{- end }}
{{- if not .Values.auth.existingSecret }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace (include "raptormq.secretName" .) }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "raptormq.metadata" (dict "root" . "suffix" "auth") | nindent 2 }}
  annotations:
    # The volumes outlive the release, and the users in them have these passwords.
    helm.sh/resource-policy: keep
type: Opaque
data:
  {{- range list "admin-password" "server-password" "replication-secret" "console-password" }}
  {{ . }}: {{ dig "data" . (randAlphaNum 40 | b64enc) $existing | quote }}
  {{- end }}
{{- end }}
