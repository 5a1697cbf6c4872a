{{- /* The objects of deploy/kubernetes/weft.yaml, with the values of this chart. weft.yaml is a link to that file. */}}
{{- /* After `helm upgrade --reuse-values`, the values that an earlier chart did not have are missing. */}}
{{- $metrics := .Values.metrics | default dict }}
{{- $config := dict }}
{{- if or $metrics.enabled $metrics.podMonitor }}
{{- $_ := set $config "status-addr" (printf "[::]:%d" (int ($metrics.port | default 6782))) }}
{{- end }}
{{- range $key, $value := .Values.config }}
{{- /* YAML reads on and off as true and false. */}}
{{- $_ := set $config $key (kindIs "bool" $value | ternary (eq (toString $value) "true" | ternary "on" "off") (toString $value)) }}
{{- end }}
{{- range $key, $list := dict "nodes" .Values.nodes "exits" .Values.exits "cni-plugins" .Values.cniPlugins }}
{{- if $list }}
{{- $_ := set $config $key (toJson $list) }}
{{- end }}
{{- end }}
{{- range .Files.Get "weft.yaml" | replace "kube-system" .Release.Namespace | splitList "\n---\n" }}
{{- $object := fromYaml . }}
{{- if eq $object.kind "ConfigMap" }}
{{- range $key, $value := $config }}
{{- $_ := set $object.data $key $value }}
{{- end }}
{{- end }}
{{- if eq $object.kind "DaemonSet" }}
{{- /* Another value of this annotation restarts the daemons. They read the settings only when they start. */}}
{{- $_ := set $object.spec.template.metadata "annotations" (dict "weft.network/config" (toJson $config)) }}
{{- $pod := $object.spec.template.spec }}
{{- range $key, $value := dict "imagePullSecrets" $.Values.imagePullSecrets "tolerations" $.Values.tolerations "nodeSelector" $.Values.nodeSelector "priorityClassName" $.Values.priorityClassName }}
{{- if not (kindIs "invalid" $value) }}
{{- $_ := set $pod $key $value }}
{{- end }}
{{- end }}
{{- range $pod.containers }}
{{- $_ := set . "image" $.Values.image }}
{{- end }}
{{- $daemon := first $pod.containers }}
{{- $_ := set $daemon "resources" ($.Values.resources | default $daemon.resources) }}
{{- if $.Values.privileged }}
{{- $_ := set $daemon "securityContext" (dict "privileged" true "readOnlyRootFilesystem" true) }}
{{- end }}
{{- range $pod.volumes }}
{{- if .secret }}
{{- $_ := set .secret "secretName" $.Values.secretName }}
{{- else if eq .name "cni-bin" }}
{{- $_ := set .hostPath "path" $.Values.cniBinDir }}
{{- else if eq .name "cni-conf" }}
{{- $_ := set .hostPath "path" $.Values.cniConfDir }}
{{- end }}
{{- end }}
{{- end }}
---
{{ toYaml $object }}
{{- end }}
