{{- $monitor := .Values.metrics.serviceMonitor -}}
{{- if $monitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "ottla.fullname" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{ merge (include "ottla.labels" . | fromYaml) $monitor.labels | toJson }}
spec:
  # Makes the job label `ottla`, which the supplied alert rules expect.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "ottla.releaseLabels" . | nindent 6 }}
      app.kubernetes.io/component: headless
  endpoints:
    {{- $kafka := $monitor.kafka | default dict }}
    {{- range $path := list "/metrics" (and $kafka.names "/metrics/kafka") | compact }}
    - port: http
      path: {{ $path }}
      {{- if eq $path "/metrics/kafka" }}
      params: {names: {{ toJson $kafka.names }}}
      relabelings:
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: kubernetes_pod_name}
        {{- /* With the same job, both endpoints would write the same `up` and process series. */}}
        {{- range $label, $value := merge dict ($kafka.targetLabels | default dict) (dict "job" "kafka-broker") }}
        - {action: replace, targetLabel: {{ quote $label }}, replacement: {{ quote $value }}}
        {{- end }}
      {{- with $kafka.metricRelabelings }}
      metricRelabelings: {{ toJson . }}
      {{- end }}
      {{- end }}
      interval: {{ quote $monitor.interval }}
      {{- if $.Values.tls.enabled }}
      scheme: https
      tlsConfig:
        serverName: {{ include "ottla.serviceHost" $ }}
        ca:
          secret: {name: {{ quote $.Values.tls.existingSecret }}, key: ca.crt}
      {{- end }}
      {{- with $monitor.basicAuthSecret }}
      basicAuth:
        username: {name: {{ quote . }}, key: username}
        password: {name: {{ quote . }}, key: password}
      {{- end }}
    {{- end }}
{{- end }}
