# Tests of deploy/alerts.yaml: promtool test rules tests/unit/repository/alerts_test.yaml
rule_files: [../../../deploy/alerts.yaml]
evaluation_interval: 1m

tests:
  - name: One request in twenty fails.
    interval: 1m
    input_series:
      - {series: 'quorate_requests_total{job="quorate", instance="a", kind="put", result="ok"}', values: 0+95x20}
      - {series: 'quorate_requests_total{job="quorate", instance="b", kind="put", result="unknown"}', values: 0+5x20}
      - {series: 'quorate_requests_total{job="quorate", instance="a", kind="get", result="ok"}', values: 0+99x20}
      - {series: 'quorate_requests_total{job="quorate", instance="a", kind="get", result="not_found"}', values: 0+99x20}
    alert_rule_test:
      - {alertname: QuorateRequestsFail, eval_time: 4m}
      - alertname: QuorateRequestsFail
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate, kind: put}
            exp_annotations: {summary: 5% of all put requests fail}

  - name: Clients give up on one worker, an earlier release refuses requests, and another worker has a short peak.
    interval: 1m
    input_series:
      - {series: 'quorate_overloaded_seconds_total{job="quorate", instance="a", worker="a.1"}', values: 0+60x10 600x9}
      - {series: 'quorate_clients_gave_up_total{job="quorate", instance="a", worker="a.1"}', values: 0+6000x10}
      - {series: 'quorate_requests_shed_total{job="quorate", instance="a", worker="a.1"}', values: 0x20}
      - {series: 'quorate_user_overload_fraction{job="quorate", instance="a", worker="a.1", user="shop"}', values: 0.9x10}
      - {series: 'quorate_user_overload_fraction{job="quorate", instance="a", worker="a.1", user="mail"}', values: 0.1x10}
      - {series: 'quorate_overloaded_seconds_total{job="quorate", instance="a", worker="a.2"}', values: 0 60 90x18}
      - {series: 'quorate_requests_shed_total{job="quorate", instance="b"}', values: 0+120x8 960x11}
    alert_rule_test:
      - {alertname: QuorateOverloaded, eval_time: 4m}
      - alertname: QuorateOverloaded
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate, instance: a, worker: a.1}
            exp_annotations: {summary: a.1 is overloaded by user shop (90% of the load); 100 clients per second give up}
          - exp_labels: {severity: critical, job: quorate, instance: b}
            exp_annotations: {summary: b is overloaded; it refuses 2 requests per second}
      - {alertname: QuorateOverloaded, eval_time: 14m}

  - name: One worker keeps failing, and the disk of all workers fills up.
    interval: 1m
    input_series:
      - {series: 'quorate_worker_failing{job="quorate", instance="a", worker="a.1"}', values: 0x10}
      - {series: 'quorate_worker_failing{job="quorate", instance="a", worker="a.2"}', values: 0x3 1x7}
      - {series: 'quorate_disk_free_fraction{job="quorate", instance="a", worker="a.1"}', values: 0.01x10}
      - {series: 'quorate_disk_free_fraction{job="quorate", instance="a", worker="a.2"}', values: 0.01x10}
    alert_rule_test:
      - {alertname: QuorateWorkerFailing, eval_time: 3m}
      - alertname: QuorateWorkerFailing
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: a, worker: a.2}
            exp_annotations: {summary: The worker a.2 of a keeps failing}
      - alertname: QuorateDiskAlmostFull
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate, instance: a}
            exp_annotations: {summary: 1% of the disk of a is left for writes}

  - name: A node does not respond.
    interval: 1m
    input_series:
      - {series: 'up{job="quorate", instance="a"}', values: 1x10}
      - {series: 'up{job="quorate", instance="b"}', values: 1x3 0x10}
      - {series: 'up{job="another", instance="c"}', values: 0x10}
    alert_rule_test:
      - {alertname: QuorateNodeDown, eval_time: 3m}
      - alertname: QuorateNodeDown
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: b}
            exp_annotations: {summary: b does not respond}

  - name: The clock of node b is two seconds ahead of that of Prometheus, which begins at 0.
    interval: 1m
    input_series:
      - {series: 'quorate_time_seconds{job="quorate", instance="a"}', values: 0+60x10}
      - {series: 'quorate_time_seconds{job="quorate", instance="b"}', values: 2+60x10}
    alert_rule_test:
      - alertname: QuorateClockWrong
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: b}
            exp_annotations: {summary: The clock of b differs from that of Prometheus by 2s}

  - name: The certificate of node b expires in six days and a half; the clock of Prometheus begins at 0.
    interval: 1m
    input_series:
      - {series: 'quorate_certificate_expires_seconds{job="quorate", instance="a"}', values: 864000x100}
      - {series: 'quorate_certificate_expires_seconds{job="quorate", instance="b"}', values: 566400x100}
    alert_rule_test:
      - alertname: QuorateCertificateExpires
        eval_time: 80m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: b}
            exp_annotations: {summary: The certificate of b expires in 6d 12h 0m 0s}

  - name: Node a can reach neither n2, which runs, nor n3, which does not.
    interval: 1m
    input_series:
      - {series: 'quorate_build_info{job="quorate", instance="a", node="n1", version="1"}', values: 1x10}
      - {series: 'quorate_build_info{job="quorate", instance="b", node="n2", version="1"}', values: 1x10}
      - {series: 'quorate_peer_up{job="quorate", instance="a", peer="n2"}', values: 0x10}
      - {series: 'quorate_peer_up{job="quorate", instance="a", peer="n3"}', values: 0x10}
      - {series: 'quorate_peer_up{job="quorate", instance="b", peer="n1"}', values: 1x10}
    alert_rule_test:
      - alertname: QuorateNodesDisconnected
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: a, peer: n2}
            exp_annotations: {summary: "a cannot reach n2, which runs"}

  - name: Hints for n2 stay although it is up; those for n3 wait for it.
    interval: 1m
    input_series:
      - {series: 'quorate_hints{job="quorate", instance="a", home="n2"}', values: 7x40}
      - {series: 'quorate_hints{job="quorate", instance="a", home="n3"}', values: 7x40}
      - {series: 'quorate_peer_up{job="quorate", instance="a", peer="n2"}', values: 1x40}
      - {series: 'quorate_peer_up{job="quorate", instance="a", peer="n3"}', values: 0x40}
    alert_rule_test:
      - {alertname: QuorateHintsStay, eval_time: 20m}
      - alertname: QuorateHintsStay
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: a, home: n2}
            exp_annotations: {summary: "a has not delivered 7 hints to n2, which is up"}

  - name: Region us is cut off from both nodes of eu.
    interval: 1m
    input_series:
      - {series: 'quorate_region_lag_seconds{job="quorate", instance="a", region="us"}', values: 0.08x5 60+60x20}
      - {series: 'quorate_region_lag_seconds{job="quorate", instance="b", region="us"}', values: 0.08x5 0+60x20}
      - {series: 'quorate_region_lag_seconds{job="quorate", instance="a", region="ap"}', values: 0.2x25}
    alert_rule_test:
      - {alertname: QuorateRegionBehind, eval_time: 8m}
      - alertname: QuorateRegionBehind
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, region: us}
            exp_annotations: {summary: Region us is 10m 0s behind another one}

  - name: One node receives partitions, the other does not.
    interval: 1m
    input_series:
      - {series: 'quorate_transfer_partitions_left{job="quorate", instance="a"}', values: 100-1x50}
      - {series: 'quorate_transfer_partitions_left{job="quorate", instance="b"}', values: 9x50}
      - {series: 'quorate_transfer_partitions_left{job="quorate", instance="c"}', values: 0x50}
    alert_rule_test:
      - alertname: QuorateChangeStuck
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: b}
            exp_annotations: {summary: b has received nothing for the current change in 30 minutes}

  - name: A change moves on for ten minutes, and then waits for a node that is down.
    interval: 1m
    input_series:
      - {series: 'quorate_change_in_progress{job="quorate", instance="a"}', values: 1x50}
      - {series: 'quorate_ring_version{job="quorate", instance="a"}', values: 2x9 3x40}
      - {series: 'quorate_transfer_partitions_left{job="quorate", instance="a"}', values: 0x50}
    alert_rule_test:
      - {alertname: QuorateChangeStuck, eval_time: 30m, exp_alerts: []}
      - alertname: QuorateChangeStuck
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate}
            exp_annotations: {summary: A change of members or buckets waits for a node}

  - name: Node a has never compared some partitions since its start, and node b has.
    interval: 5m
    input_series:
      - {series: 'quorate_uptime_seconds{job="quorate", instance="a"}', values: 0+300x24}
      - {series: 'quorate_uptime_seconds{job="quorate", instance="b"}', values: 0+300x24}
      - {series: 'quorate_anti_entropy_partitions_uncompared{job="quorate", instance="a"}', values: 16x24}
      - {series: 'quorate_anti_entropy_partitions_uncompared{job="quorate", instance="b"}', values: 16 0x23}
    alert_rule_test:
      - alertname: QuorateReplicasNotCompared
        eval_time: 2h
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: a}
            exp_annotations: {summary: Some replicas on a were not compared for 2h 0m 0s}

  - name: Node a falls behind with removals, and node b catches up.
    interval: 1m
    input_series:
      - {series: 'quorate_removal_backlog_records{job="quorate", instance="a"}', values: 50000x40}
      - {series: 'quorate_removal_backlog_records{job="quorate", instance="b"}', values: 50000x10 0x30}
    alert_rule_test:
      - alertname: QuorateRemovalBacklog
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: a}
            exp_annotations: {summary: 50k deleted or expired keys are overdue for removal on a}

  - name: Node c is the only one that missed a ring.
    interval: 1m
    input_series:
      - {series: 'quorate_ring_version{job="quorate", instance="a"}', values: 4x3 5x20}
      - {series: 'quorate_ring_version{job="quorate", instance="b"}', values: 4x4 5x20}
      - {series: 'quorate_ring_version{job="quorate", instance="c"}', values: 4x24}
    alert_rule_test:
      - {alertname: QuorateRingsDiffer, eval_time: 5m}
      - alertname: QuorateRingsDiffer
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate}
            exp_annotations: {summary: Nodes have used different versions of the ring for 10 minutes}

  - name: Somebody guesses the password of node a, and a person mistypes that of node b.
    interval: 1m
    input_series:
      - {series: 'quorate_logins_refused_total{job="quorate", instance="a"}', values: 0+240x40}
      - {series: 'quorate_logins_refused_total{job="quorate", instance="b"}', values: 0x10 3x30}
    alert_rule_test:
      - alertname: QuorateLoginsRefused
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: a}
            exp_annotations: {summary: a refuses 4 logins per second}

  - name: Node b has missed the last backup, which becomes overdue a day later.
    interval: 5m
    input_series:
      - {series: 'quorate_last_backup_seconds{job="quorate", instance="a"}', values: 7200x360}
      - {series: 'quorate_last_backup_seconds{job="quorate", instance="b"}', values: 60x360}
    alert_rule_test:
      - {alertname: QuorateBackupOverdue, eval_time: 27h, exp_alerts: []}
      - alertname: QuorateBackupOverdue
        eval_time: 29h
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate}
            exp_annotations: {summary: The last good backup is 1d 3h 0m 0s old}

  - name: A replacement begins, its spare dies, and no other spare is left.
    interval: 5m
    input_series:
      - {series: 'quorate_last_auto_replacement_seconds{job="quorate", instance="a"}', values: 0x320}
      - {series: 'quorate_auto_replace_blocked{job="quorate", instance="a"}', values: 0 1x10}
      - {series: 'quorate_auto_replace_blocked{job="quorate", instance="b"}', values: 0x11}
      - {series: 'quorate_spares{job="quorate", instance="a", state="down"}', values: 0 1x10}
    alert_rule_test:
      - alertname: QuorateHostReplaced
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate}
            exp_annotations: {summary: The cluster began to replace a dead host 1h 0m 0s ago}
      - {alertname: QuorateHostReplaced, eval_time: 25h}
      - {alertname: QuorateReplacementBlocked, eval_time: 10m}
      - alertname: QuorateReplacementBlocked
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate}
            exp_annotations: {summary: A silent host cannot be replaced automatically}
      - alertname: QuorateSpareDown
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate}
            exp_annotations: {summary: "Spares that cannot be used: 1"}

  - name: A restore is interrupted, and finished after 20 minutes.
    interval: 1m
    input_series:
      - {series: 'quorate_unfinished_restores{job="quorate", instance="a"}', values: 1x20 0x10}
    alert_rule_test:
      - {alertname: QuorateRestoreUnfinished, eval_time: 10m}
      - alertname: QuorateRestoreUnfinished
        eval_time: 18m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate}
            exp_annotations: {summary: "A restore is unfinished, so no backup can be written"}
      - {alertname: QuorateRestoreUnfinished, eval_time: 25m}

  - name: The history stops advancing after ten minutes, although one node still reports an older second.
    interval: 1m
    input_series:
      - {series: 'quorate_history_latest_seconds{job="quorate", instance="a"}', values: 0+60x10 600x20}
      - {series: 'quorate_history_latest_seconds{job="quorate", instance="b"}', values: 0x30}
    alert_rule_test:
      - {alertname: QuorateHistoryOverdue, eval_time: 15m}
      - alertname: QuorateHistoryOverdue
        eval_time: 22m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate}
            exp_annotations: {summary: The history cannot restore the last five minutes}

  - name: The first good backup is made after 28 hours.
    interval: 4m
    input_series:
      - {series: 'quorate_build_info{job="quorate", instance="a", engine="rocksdb"}', values: 1x450}
      - {series: 'quorate_last_backup_seconds{job="quorate", instance="a"}', values: _x420 100800x30}
    alert_rule_test:
      - {alertname: QuorateBackupMissing, eval_time: 25h}
      - alertname: QuorateBackupMissing
        eval_time: 27h
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate}
            exp_annotations: {summary: The cluster has never had a good backup}
      - {alertname: QuorateBackupMissing, eval_time: 29h}

  - name: Prometheus does not discover n3, and later no node at all.
    interval: 1m
    input_series:
      - {series: 'up{job="quorate", instance="a"}', values: 1x20}
      - {series: 'quorate_build_info{job="quorate", instance="b", node="n2"}', values: 1x20}
      - {series: 'quorate_peer_up{job="quorate", instance="a", peer="n2"}', values: 1x20}
      - {series: 'quorate_peer_up{job="quorate", instance="a", peer="n3"}', values: 0x20}
    alert_rule_test:
      - alertname: QuorateMemberNotScraped
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, peer: n3}
            exp_annotations: {summary: Prometheus has no metrics of the member n3}
      - {alertname: QuorateClusterNotScraped, eval_time: 15m}
      - alertname: QuorateClusterNotScraped
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: Prometheus reaches no node}

  - name: The store's reserve takes most of the free space of a small disk.
    interval: 1m
    input_series:
      - {series: 'quorate_disk_free_fraction{job="quorate", instance="a"}', values: 0.25x5}
      - {series: 'quorate_disk_writable_fraction{job="quorate", instance="a"}', values: 0.02x5}
    alert_rule_test:
      - alertname: QuorateDiskAlmostFull
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate, instance: a}
            exp_annotations: {summary: 2% of the disk of a is left for writes}

  - name: A disk hangs, fails or is slow. The workers of its host share one alert.
    interval: 1m
    input_series:
      - {series: 'quorate_disk_hung{job="quorate", instance="a", worker="a.1"}', values: 1x15}
      - {series: 'quorate_disk_hung{job="quorate", instance="a", worker="a.2"}', values: 1x15}
      - {series: 'quorate_disk_hung{job="quorate", instance="b"}', values: 0x15}
      - {series: 'quorate_disk_slow{job="quorate", instance="b"}', values: 1x15}
      - {series: 'quorate_disk_errors{job="quorate", instance="c"}', values: 1x15}
    alert_rule_test:
      - alertname: QuorateDiskErrors
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate, instance: c}
            exp_annotations: {summary: The disk of c fails reads or writes}
      - alertname: QuorateDiskHung
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate, instance: a}
            exp_annotations: {summary: The disk of a hangs}
      - {alertname: QuorateDiskSlow, eval_time: 5m}
      - alertname: QuorateDiskSlow
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: b}
            exp_annotations: {summary: The disk of b syncs far more slowly than those of the other hosts}

  - name: A cache alerts before the keys that it cannot evict fill it.
    interval: 1m
    input_series:
      - {series: 'quorate_bucket_limit_bytes{job="quorate", instance="a", bucket=":maxmemory"}', values: 100x9}
      - {series: 'quorate_bucket_unevictable_bytes{job="quorate", instance="a", bucket=":maxmemory"}', values: 70x4 85x4}
    alert_rule_test:
      - {alertname: QuorateLittleLeftToEvict, eval_time: 3m}
      - alertname: QuorateLittleLeftToEvict
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, bucket: ":maxmemory"}
            exp_annotations: {summary: "Keys that cannot be evicted fill 85% of :maxmemory"}

  - name: A bucket alerts once for all nodes before it refuses writes, and a full cache does not.
    interval: 1m
    input_series:
      - {series: 'quorate_bucket_used_fraction{job="quorate", instance="a", bucket="logs", when_full="refuse"}', values: 0.85x9}
      - {series: 'quorate_bucket_used_fraction{job="quorate", instance="b", bucket="logs", when_full="refuse"}', values: 0.85x9}
      - {series: 'quorate_bucket_used_fraction{job="quorate", instance="a", bucket="cache", when_full="evict"}', values: 0.95x9}
      - {series: 'quorate_bucket_refusals_total{job="quorate", instance="a", bucket="logs"}', values: 0x5 1x3}
    alert_rule_test:
      - alertname: QuorateBucketAlmostFull
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, bucket: logs}
            exp_annotations: {summary: Bucket logs has reached 85% of its limit}
      - {alertname: QuorateBucketRefusesWrites, eval_time: 3m}
      - alertname: QuorateBucketRefusesWrites
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate, bucket: logs}
            exp_annotations: {summary: "Bucket logs is full, and refuses writes"}
