# One settings file per controller. The first controller founds the cluster. A controller with `join` and an empty volume
# waits for a join token.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "cvlan.name" . }}-members
  labels: {{- include "cvlan.labels" . | nindent 4 }}
data:
  {{- range $own := until (int .Values.replicas) }}
  {{ include "cvlan.name" $ }}-{{ $own }}.yaml: |
    advertise-cluster: {{ include "cvlan.member" (dict "root" $ "number" $own) }}
    {{- if not $own }}
    # If another controller responds, this one has lost its volume and must not found a cluster.
    found-unless:
      {{- range $other := until 5 }}
      {{- if $other }}
      - {{ include "cvlan.member" (dict "root" $ "number" $other) }}
      {{- end }}
      {{- end }}
    {{- end }}
    {{- if or $own (and $.Values.founded (gt (int $.Values.replicas) 1)) }}
    join:
      {{- range $other := until (int $.Values.replicas) }}
      {{- if ne $other $own }}
      - {{ include "cvlan.member" (dict "root" $ "number" $other) }}
      {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
