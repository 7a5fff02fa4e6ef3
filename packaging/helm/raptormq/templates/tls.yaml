{{- /*
The certificate with which the servers encrypt their connections to each other. It is generated together with the passwords,
and never later: running pods would lack its authority. Brokers are reached at changing addresses, so it names no host.
Instead, the authority signs nothing else, and its key is discarded.
*/}}
{{- $name := include "raptormq.tlsSecretName" . }}
{{- $data := dig "data" dict (lookup "v1" "Secret" .Release.Namespace $name) }}
{{- $hasPasswords := or .Values.auth.existingSecret (lookup "v1" "Secret" .Release.Namespace (include "raptormq.secretName" .)) }}
{{- /* The brokers of another region would not know the authority either. */}}
{{- $hasOwnSettings := regexMatch `("|-D)tls\.(enable|server|client|config)|useTLS"|"haTlsMode"|"peerNamesrvAddr"` (toJson .Values) }}
{{- if not (or $data $hasPasswords $hasOwnSettings .Release.IsUpgrade) }}
{{- $authority := genCA (printf "%s-ca" (include "raptormq.fullname" .)) 3650 }}
{{- $server := genSignedCert "RaptorMQ server" nil nil 3650 $authority }}
{{- $data = dict "ca.crt" (b64enc $authority.Cert) "tls.crt" (b64enc $server.Cert) "tls.key" (b64enc $server.Key) }}
{{- end }}
{{- if $data }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "raptormq.metadata" (dict "root" . "suffix" "server-tls") | nindent 2 }}
  annotations:
    # Like the passwords, without which it would not be generated again.
    helm.sh/resource-policy: keep
type: Opaque
data:
  {{- toYaml $data | nindent 2 }}
{{- end }}
