# Alerts for Prometheus: name this file in rule_files of its configuration.
# docs/monitoring.md says how processes show these metrics.
groups:
  - name: natsfabric
    rules:
      # Causes. While one of the first two fires for the whole fabric, the alerts about leaders and indices keep quiet.
      - alert: NatsfabricNotConnected
        expr: natsfabric_connected == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.fabric }} is not connected to NATS"
          next: 'on that machine: fabric-node doctor -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricTakesNoWrites
        expr: max by (fabric) (natsfabric_stalled) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The server of {{ $labels.fabric }} takes no writes, as with a full disk, so nobody leads
          next: 'fabric-node status -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      # The alerts below need one process that reads the whole fabric.
      - alert: NatsfabricNobodyReports
        expr: max by (fabric) (natsfabric_connected) == 1 unless max by (fabric) (natsfabric_status_readable) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: No process can read {{ $labels.fabric }}, or it has more than 32 members and no fabric-node web
          next: 'fabric-node doctor -k {{ reReplaceAll "/" " -e " $labels.fabric }}'

      # Either the leader has failed and nobody has taken over, or candidates wait in vain. If all candidates have left
      # in good order, this keeps quiet; then add: or absent(natsfabric_election_led{election="billing"})
      - alert: NatsfabricNobodyLeads
        expr: |
          (max by (fabric, election) (natsfabric_election_led) or max by (fabric, election) (natsfabric_leader)) == 0
          unless on (fabric) (max by (fabric) (natsfabric_stalled) == 1 or max by (fabric) (natsfabric_connected) == 0)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Nobody leads {{ $labels.election }} in {{ $labels.fabric }}
          next: 'fabric-node status -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricTwoLeaders
        expr: sum by (fabric, election) (natsfabric_leader) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Two processes lead {{ $labels.election }}, so two servers have a fabric {{ $labels.fabric }} each
          next: 'fabric-node doctor -k {{ reReplaceAll "/" " -e " $labels.fabric }} -s URL,URL with the servers of both'
      - alert: NatsfabricIndexNotHeld
        expr: |
          (min by (fabric, group) (natsfabric_unheld_indices) > 0
            or max by (fabric, group) (natsfabric_group_indices) > sum by (fabric, group) (natsfabric_held_indices)
              unless max by (fabric, group) (natsfabric_unheld_indices))
          unless on (fabric) (max by (fabric) (natsfabric_stalled) == 1 or max by (fabric) (natsfabric_connected) == 0)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Part of the work of {{ $labels.group }} in {{ $labels.fabric }} is done by nobody
          next: 'fabric-node balance -k {{ reReplaceAll "/" " -e " $labels.fabric }} --watch -p {{ $labels.group }}'
      # While renewals are in time, more than half of a lease is left.
      - alert: NatsfabricRenewalsLate
        expr: |
          natsfabric_lease_remaining_seconds < 0.4 * natsfabric_lease_seconds
          unless natsfabric_connected == 0 unless on (fabric) natsfabric_stalled == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} renews its lease late"
          next: 'fabric-node doctor -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricMembersFail
        expr: max by (fabric) (increase(natsfabric_member_changes_total{kind="failed"}[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: Members of {{ $labels.fabric }} keep failing
          next: 'fabric-node status -k {{ reReplaceAll "/" " -e " $labels.fabric }}'

      - alert: NatsfabricJobFailed
        expr: max by (fabric, job_name) (natsfabric_job_failed) == 1
        labels: {severity: warning}
        annotations:
          summary: The job {{ $labels.job_name }} of {{ $labels.fabric }} failed, was given up or was missed
          next: 'fabric-node cron {{ $labels.job_name }} -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricJobOverdue
        expr: max by (fabric, job_name) (natsfabric_job_overdue) == 1
        labels: {severity: warning}
        annotations:
          summary: The job {{ $labels.job_name }} of {{ $labels.fabric }} is overdue
          next: 'fabric-node cron {{ $labels.job_name }} -k {{ reReplaceAll "/" " -e " $labels.fabric }}'

      - alert: NatsfabricKeysStuck
        expr: max by (fabric, group) (natsfabric_stream_stuck_keys) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} keys of {{ $labels.group }} in {{ $labels.fabric }} are stuck"
          next: 'fabric-node status -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricStreamLags
        expr: max by (fabric, group) (natsfabric_stream_oldest_seconds) > 300 unless max by (fabric, group) (natsfabric_stream_stuck_keys) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.group }} in {{ $labels.fabric }} is {{ humanizeDuration $value }} behind its stream"
          next: 'fabric-node status -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricMessagesSkipped
        expr: max by (fabric, group) (natsfabric_stream_skipped_messages > min_over_time(natsfabric_stream_skipped_messages[1h]))
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.group }} in {{ $labels.fabric }} has given up messages of its stream"
          next: 'fabric-node status -k {{ reReplaceAll "/" " -e " $labels.fabric }}'

      - alert: NatsfabricDeadLetters
        expr: max by (fabric) (natsfabric_dead_letters) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.fabric }} has {{ $value }} durable messages that no receiver could handle"
          next: 'fabric-node mail -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricMailGrows
        expr: max by (fabric) (deriv(natsfabric_mail_waiting_messages[15m])) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Durable messages of {{ $labels.fabric }} come faster than they are handled
          next: 'fabric-node mail -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricMessagesLost
        expr: sum by (fabric, instance, reason) (rate(natsfabric_messages_lost_total[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} loses messages: {{ $labels.reason }}"
          next: 'fabric-node status -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
