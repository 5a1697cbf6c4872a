{{- if .Values.createSecret }}
{{- /* The format is that of `weft secret new`: 32 random bytes, and 4 of their hash. */}}
{{- $random := randBytes 32 | b64dec }}
{{- $new := printf "weft1-%x%s" $random (print "weft/1 secret check" $random | sha256sum | trunc 8) }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace .Values.secretName }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Values.secretName | quote }}
  namespace: {{ .Release.Namespace | quote }}
  # The nodes keep their state after `helm uninstall`, and need the same secret if Weft is installed again.
  annotations: {helm.sh/resource-policy: keep}
data:
  secret: {{ dig "data" "secret" (b64enc $new) $existing | quote }}
{{- end }}
