{{- define "cvlan.name" -}}
{{- if contains "cvlan" .Release.Name }}{{ .Release.Name }}{{ else }}{{ .Release.Name }}-cvlan{{ end }}
{{- end }}

{{- define "cvlan.selector" -}}
app.kubernetes.io/name: cvlan
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "cvlan.proxySelector" -}}
app.kubernetes.io/name: cvlan-proxy
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "cvlan.labels" -}}
{{ include "cvlan.selector" . }}
app.kubernetes.io/version: {{ .Values.image.tag | default .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "cvlan.member" -}}
{{ include "cvlan.name" .root }}-{{ .number }}.{{ include "cvlan.name" .root }}-members:8445
{{- end }}

{{- /* The listener for ACME's HTTP-01 challenges; empty without ACME. The pod has no capability to bind port 80. */}}
{{- define "cvlan.acmeListen" -}}
{{- if .Values.settings.CVLAN_ACME_DOMAIN }}{{ .Values.settings.CVLAN_ACME_LISTEN | default "[::]:8080" }}{{ end }}
{{- end }}

{{- /* As deploy/container/haproxy.cfg. HAProxy's resolver has no search domains. */}}
{{- define "cvlan.proxyConfig" -}}
{{- $name := include "cvlan.name" . -}}
{{- $domain := printf "%s-members.%s.svc.%s" $name .Release.Namespace .Values.proxy.clusterDomain -}}
{{- $acme := include "cvlan.acmeListen" . | splitList ":" | last -}}
global
  # The default follows the limit of open files, for which a container may lack the memory.
  maxconn 50000

defaults
  mode tcp
  timeout connect 2s
  timeout check 2s
  timeout client 1h
  timeout server 1h
  option redispatch
  default-server check port 9443 inter 2s fastinter 1s fall 3 rise 1 on-marked-down shutdown-sessions send-proxy-v2 init-addr none resolvers system

resolvers system
  parse-resolv-conf

frontend cvlan
  bind :::8443 v4v6
  {{- with $acme }}
  bind :::{{ . }} v4v6
  use_backend acme if { dst_port {{ . }} }
  {{- end }}
  use_backend ready if { nbsrv(ready) gt 0 }
  default_backend live
{{- range $backend, $path := dict "ready" "/readyz" "live" "/livez" "acme" ($acme | empty | ternary "" "/livez") }}
{{- if $path }}

backend {{ $backend }}
  balance leastconn
  option httpchk GET {{ $path }}
  {{- range $n := until (int $.Values.replicas) }}
  server m{{ $n }} {{ $name }}-{{ $n }}.{{ $domain }}{{ if eq $backend "acme" }} no-send-proxy-v2{{ end }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
