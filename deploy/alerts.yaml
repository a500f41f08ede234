# Alert rules for Prometheus. They expect that nodes are scraped as the job "quorate": see docs/operate/monitoring.md.
# That page also explains each alert. "critical": users notice it now. "warning": they will if it stays.

groups:
  - name: quorate
    rules:
      # Requests
      - alert: QuorateRequestsFail
        expr: |
          sum by (job, kind) (rate(quorate_requests_total{result=~"unavailable|unknown"}[5m]))
            / sum by (job, kind) (rate(quorate_requests_total[5m])) > 0.01
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | humanizePercentage }} of all {{ $labels.kind }} requests fail"

      - alert: QuorateRequestsSlow
        expr: |
          histogram_quantile(0.99, sum by (job, kind, le) (rate(quorate_request_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The slowest 1% of {{ $labels.kind }} requests take {{ $value | humanizeDuration }} or more"

      - alert: QuorateOverloaded
        expr: rate(quorate_overloaded_seconds_total[2m]) > 0.5 or rate(quorate_requests_shed_total[5m]) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{- $node := printf "{job=%q, instance=%q, worker=%q}" $labels.job $labels.instance $labels.worker -}}
            {{ or $labels.worker $labels.instance }} is overloaded
            {{- range printf "topk(1, quorate_user_overload_fraction%s)" $node | query }}
            by user {{ .Labels.user }} ({{ .Value | humanizePercentage }} of the load)
            {{- end }}
            {{- range printf "rate(quorate_clients_gave_up_total%s[2m]) > 0" $node | query -}}
            ; {{ .Value | humanize }} clients per second give up
            {{- end }}
            {{- range printf "rate(quorate_requests_shed_total%s[5m]) > 0" $node | query -}}
            ; it refuses {{ .Value | humanize }} requests per second
            {{- end }}

      # Nodes
      - alert: QuorateNodeDown
        expr: up{job="quorate"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not respond"

      - alert: QuorateHostReplaced
        expr: time() - max by (job) (quorate_last_auto_replacement_seconds) < 24 * 3600
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The cluster began to replace a dead host {{ $value | humanizeDuration }} ago"

      - alert: QuorateReplacementBlocked
        expr: max by (job) (quorate_auto_replace_blocked) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A silent host cannot be replaced automatically"

      - alert: QuorateSpareDown
        expr: max by (job) (quorate_spares{state="down"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Spares that cannot be used: {{ $value }}"

      - alert: QuorateWorkerFailing
        expr: quorate_worker_failing == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The worker {{ $labels.worker }} of {{ $labels.instance }} keeps failing"

      - alert: QuorateMemberNotScraped
        expr: |
          count by (job, peer) (quorate_peer_up)
            unless on (job, peer) label_replace(quorate_build_info, "peer", "$1", "node", "(.+)")
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus has no metrics of the member {{ $labels.peer }}"

      - alert: QuorateClusterNotScraped
        expr: absent(up{job="quorate"} == 1)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus reaches no node"

      - alert: QuorateNodeRefusesWrites
        expr: quorate_up == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.worker $labels.instance }} runs, and accepts no writes"

      - alert: QuorateNodeNotReady
        expr: quorate_ready == 0 and quorate_up == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.worker $labels.instance }} has not been ready for clients for 30 minutes"

      - alert: QuorateNodeRestarts
        expr: changes(process_start_time_seconds{job="quorate"}[30m]) > 2
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.worker $labels.instance }} has restarted {{ $value }} times in 30 minutes"

      - alert: QuorateNodesDisconnected
        expr: |
          quorate_peer_up == 0
            and on (job, peer) label_replace(quorate_build_info, "peer", "$1", "node", "(.+)")
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.worker $labels.instance }} cannot reach {{ $labels.peer }}, which runs"

      - alert: QuorateEventLoopSlow
        expr: |
          histogram_quantile(0.99, sum by (job, instance, worker, le) (rate(quorate_loop_lag_seconds_bucket[5m]))) > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Requests to {{ or $labels.worker $labels.instance }} wait {{ $value | humanizeDuration }} for the processor"

      - alert: QuorateOpenFiles
        expr: process_open_fds{job="quorate"} / process_max_fds{job="quorate"} > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.worker $labels.instance }} has opened {{ $value | humanizePercentage }} of the files that it may"

      - alert: QuorateClockWrong
        expr: min without (worker) (abs(quorate_time_seconds - timestamp(quorate_time_seconds))) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from that of Prometheus by {{ $value | humanizeDuration }}"

      - alert: QuorateCertificateExpires
        expr: |
          min without (worker) (quorate_certificate_expires_seconds) - time() < 7 * 86400
            or min without (worker) (quorate_peer_certificate_expires_seconds) - time() < 7 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"

      # Disks
      - alert: QuorateDiskHung
        expr: max without (worker) (quorate_disk_hung) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} hangs"

      - alert: QuorateDiskErrors
        expr: max without (worker) (quorate_disk_errors) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} fails reads or writes"

      - alert: QuorateDiskSlow
        expr: max without (worker) (quorate_disk_slow) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} syncs far more slowly than those of the other hosts"

      - alert: QuorateDiskSpaceLow
        expr: min without (worker) (quorate_disk_writable_fraction < 0.15 or quorate_disk_free_fraction < 0.2)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is left for writes"

      - alert: QuorateDiskAlmostFull
        expr: min without (worker) (quorate_disk_writable_fraction < 0.03 or quorate_disk_free_fraction < 0.05)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is left for writes"

      - alert: QuorateBucketAlmostFull
        expr: max by (job, bucket) (quorate_bucket_used_fraction{when_full="refuse"}) > 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Bucket {{ $labels.bucket }} has reached {{ $value | humanizePercentage }} of its limit"

      - alert: QuorateLittleLeftToEvict
        expr: max by (job, bucket) (quorate_bucket_unevictable_bytes / quorate_bucket_limit_bytes) > 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Keys that cannot be evicted fill {{ $value | humanizePercentage }} of {{ $labels.bucket }}"

      - alert: QuorateBucketRefusesWrites
        expr: sum by (job, bucket) (rate(quorate_bucket_refusals_total[5m])) > 0
        labels:
          severity: critical
        annotations:
          summary: "Bucket {{ $labels.bucket }} is full, and refuses writes"

      - alert: QuorateStoreDamaged
        expr: quorate_store_damaged > 0 or time() - quorate_store_rebuilt_seconds < 3600
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.worker $labels.instance }} has found a damaged file in its store"

      - alert: QuorateRecordsDamaged
        expr: quorate_damaged_records > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} damaged records on {{ or $labels.worker $labels.instance }} are not restored"

      - alert: QuorateBackupOverdue
        expr: time() - max by (job) (quorate_last_backup_seconds) > 26 * 3600
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The last good backup is {{ $value | humanizeDuration }} old"

      - alert: QuorateBackupMissing
        expr: count by (job) (quorate_build_info{engine="rocksdb"}) unless on (job) quorate_last_backup_seconds
        for: 26h
        labels:
          severity: warning
        annotations:
          summary: "The cluster has never had a good backup"

      - alert: QuorateRestoreUnfinished
        expr: max by (job) (quorate_unfinished_restores) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A restore is unfinished, so no backup can be written"

      - alert: QuorateHistoryOverdue
        expr: time() - max by (job) (quorate_history_latest_seconds) > 300
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The history cannot restore the last five minutes"

      # Replicas
      - alert: QuorateHintsStay
        expr: |
          quorate_hints > 0
            and on (job, instance, worker, home) label_replace(quorate_peer_up == 1, "home", "$1", "peer", "(.+)")
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.worker $labels.instance }} has not delivered {{ $value }} hints to {{ $labels.home }}, which is up"

      - alert: QuorateHintsLost
        expr: increase(quorate_hints_lost_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.worker $labels.instance }} could not keep {{ $value | humanize }} hints"

      - alert: QuorateRegionBehind
        expr: max by (job, region) (quorate_region_lag_seconds) > 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Region {{ $labels.region }} is {{ $value | humanizeDuration }} behind another one"

      - alert: QuorateReplicasNotCompared
        expr: |
          quorate_anti_entropy_age_seconds > 3600
            or quorate_uptime_seconds > 3600 and min_over_time(quorate_anti_entropy_partitions_uncompared[1h]) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Some replicas on {{ or $labels.worker $labels.instance }} were not compared for {{ $value | humanizeDuration }}"

      - alert: QuorateRemovalBacklog
        expr: quorate_removal_backlog_records > 10000
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanize }} deleted or expired keys are overdue for removal on {{ or $labels.worker $labels.instance }}"

      # Changes of members and buckets
      - alert: QuorateChangeStuck
        expr: |
          quorate_transfer_partitions_left > 0
            and changes(quorate_transfer_partitions_left[15m]) == 0
          or max by (job) (quorate_change_in_progress) == 1
            unless on (job) (quorate_transfer_partitions_left > 0 or changes(quorate_ring_version[15m]) > 0)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ with or $labels.worker $labels.instance }}{{ . }} has received nothing for the current change in 30 minutes
            {{- else }}A change of members or buckets waits for a node{{ end }}

      - alert: QuorateRingsDiffer
        expr: max by (job) (quorate_ring_version) - min by (job) (quorate_ring_version) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Nodes have used different versions of the ring for 10 minutes"

      # Users
      - alert: QuorateLoginsRefused
        expr: rate(quorate_logins_refused_total[10m]) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.worker $labels.instance }} refuses {{ $value | humanize }} logins per second"
