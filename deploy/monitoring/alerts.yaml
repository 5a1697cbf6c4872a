# Alert rules for Prometheus. The job that scrapes the daemons must be named weft.
groups:
  - name: weft
    rules:
      - alert: WeftDown
        expr: up{job="weft"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "weft does not answer on {{ $labels.instance }}"
          description: "Pods on this host cannot reach those on others, and new ones get no network. See `journalctl -u weft`."
      - alert: WeftNotReady
        expr: weft_ready == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot give addresses to new Pods"
          description: "Run `weft status` there. It names the cause."
      - alert: WeftPoliciesNotEnforced
        expr: weft_policy_enforcing == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot put NetworkPolicies into force"
          description: "The last working rules stay. Run `weft status` there."
      - alert: WeftNodeUnreachable
        expr: weft_nodes{state="unreachable"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $value }} nodes"
          description: "`weft status` names them. If a node is gone for good, remove it: `weft member remove NODE`."
      - alert: WeftNeedsAttention
        expr: weft_warnings > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} warnings"
          description: "`weft status` shows them, each with what to do."
      - alert: WeftWrongSecret
        expr: increase(weft_admission_failures_total[10m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "a host with another secret tries to connect to {{ $labels.instance }}"
          description: "One of the two hosts lacks the current secret. If it was changed, give the new one to the host that missed the change, and run `weft secret reload` there."
      - alert: WeftLosesPackets
        expr: sum by (instance) (rate(weft_dataplane_drops_total{reason=~"unreachable|send_failed|tap_failed|tunnel_full|fragment_timeout"}[5m])) > 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops {{ $value | humanize }} packets a second"
          description: "`weft policy drops` shows the reasons."
