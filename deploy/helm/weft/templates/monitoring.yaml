{{- $metrics := .Values.metrics | default dict }}
{{- if $metrics.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: weft
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ $metrics.labels | default dict | toJson }}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: weft}
  # The container declares no port: on the host's network, that would keep a new Pod from starting next to the old one.
  podMetricsEndpoints:
  - relabelings:
    - {sourceLabels: [__meta_kubernetes_pod_container_name], regex: weft, action: keep}
    - {sourceLabels: [__meta_kubernetes_pod_ip], regex: "([0-9.]+)", targetLabel: __address__, replacement: "$1:{{ $metrics.port | default 6782 }}"}
    - {sourceLabels: [__meta_kubernetes_pod_ip], regex: "(.*:.*)", targetLabel: __address__, replacement: "[$1]:{{ $metrics.port | default 6782 }}"}
    - {sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: instance}
    - {targetLabel: job, replacement: weft}
{{- end }}
{{- if $metrics.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: weft
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ $metrics.labels | default dict | toJson }}
spec: {{ .Files.Get "alerts.yaml" | fromYaml | toJson }}
{{- end }}
