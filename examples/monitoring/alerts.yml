groups:
  - name: hypercore
    rules:
      - alert: HypercoreNodeFailed
        expr: max(hypercore_members{status="failed"}) > 0
        for: 1m
        annotations:
          summary: "{{ $value }} members failed; `hypercore node list` says which"
      - alert: HypercoreViewsDiffer
        expr: max(hypercore_members{status="alive"}) != min(hypercore_members{status="alive"})
        for: 2m
        annotations:
          summary: "Nodes see different numbers of members: the network between them is cut"
      - alert: HypercoreWorkloadBacksOff
        expr: hypercore_workloads{status="backing-off"} > 0
        for: 5m
        annotations:
          summary: "{{ $value }} workloads on {{ $labels.instance }} end again and again; `hypercore list`, `hypercore logs ID`"
      - alert: HypercoreWorkloadStalled
        expr: hypercore_workloads{status="stalled"} > 0
        for: 2m
        annotations:
          summary: "{{ $value }} workloads on {{ $labels.instance }} cannot work; `hypercore check` says why"
      - alert: HypercoreWorkloadUnhealthy
        expr: hypercore_unhealthy_workloads > 0
        for: 5m
        annotations:
          summary: "{{ $value }} workloads on {{ $labels.instance }} fail their health checks; `hypercore list`"
      - alert: HypercoreBackupsFail
        expr: increase(hypercore_backups_failed_total[1h]) > 0
        annotations:
          summary: "Volumes on {{ $labels.instance }} are not backed up; `hypercore list --json` has the reason in backupProblem"
      - alert: HypercoreCertificateExpires
        expr: max by (domain) (hypercore_certificate_expiry_timestamp_seconds) - time() < 14 * 86400
        for: 1h
        annotations:
          summary: "{{ $labels.domain }} has no certificate, or one that expires within 14 days; `hypercore certificates` says why"
      - alert: HypercoreSpawnsFail
        expr: increase(hypercore_spawn_duration_seconds_count{outcome!="ok"}[10m]) > 3
        annotations:
          summary: "Spawns on {{ $labels.instance }} fail: {{ $labels.outcome }}"
      - alert: HypercoreMemoryNearlyFull
        expr: hypercore_memory_used_bytes / hypercore_memory_total_bytes > 0.9
        for: 10m
        annotations:
          summary: "{{ $labels.instance }} uses or has reserved 90 % of its memory"
      - alert: HypercoreProxyErrors
        expr: sum by (instance) (rate(hypercore_proxy_requests_total{code="5xx"}[5m])) > 1
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} answers more than one request a second with 5xx"
      - alert: HypercoreGossipQueue
        expr: hypercore_serf_queue_depth > 2048
        for: 5m
        annotations:
          summary: "Gossip of {{ $labels.instance }} does not keep up"
      - alert: HypercoreEventLoopLag
        expr: hypercore_event_loop_lag_seconds{quantile="0.99"} > 0.5
        for: 5m
        annotations:
          summary: "The agent on {{ $labels.instance }} gets too little CPU"
      - alert: HypercoreProofInvalid
        expr: increase(ibrl_proof_verification_failures[10m]) > 0
        annotations:
          summary: "A proof did not verify on {{ $labels.instance }}: `hypercore proof verify ID`"
