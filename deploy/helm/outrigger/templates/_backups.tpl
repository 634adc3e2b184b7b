{{/* The nodes' flags for the value `backups`, which must have `to`. */}}
{{- define "outrigger.backupFlags" -}}
{{- $isBucket := contains "://" .to }}
{{- if and $isBucket .claim }}
  {{- fail "backups.to is a bucket, so leave backups.claim empty" }}
{{- else if not (or $isBucket .claim) }}
  {{- fail "backups.to is a folder, so backups.claim must name a claim that all nodes can mount" }}
{{- end -}}
- {{ print "--backup-to=" (ternary "" "/backups/" $isBucket) .to | quote }}
{{- range $flag, $value := dict "every" .every "full-every" .fullEvery "keep" .keep }}
{{- if $value }}
- --backup-{{ $flag }}={{ $value }}
{{- end }}
{{- end }}
{{- range .recipients }}
- --backup-recipient={{ . }}
{{- end }}
{{- end }}
