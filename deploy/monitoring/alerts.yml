# Alert rules for Prometheus. List this file under rule_files in its configuration.
# docs/monitoring.md explains how processes serve the metrics, and docs/reference/metrics.md lists them.
groups:
  - name: natsfabric
    rules:
      # Root causes. While one of the first two fires for the whole fabric, the alerts about leaders and indices stay silent.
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
          summary: NATS does not accept writes for {{ $labels.fabric }}, as with a full disk, so all leases have expired
          next: 'fabric-node status -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      # The alerts below need one process that reads the whole fabric.
      - alert: NatsfabricNobodyReports
        expr: max by (fabric) (natsfabric_connected) == 1 unless max by (fabric) (natsfabric_status_readable) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: No process can read {{ $labels.fabric }}, or it has more than 32 members and no fabric-node web
          next: 'fabric-node doctor -k {{ reReplaceAll "/" " -e " $labels.fabric }}'

      # Fires if the leader failed and no candidate took over, or if there are candidates but no leader. It stays silent if all
      # candidates left in good order. To be alerted then too, add: or absent(natsfabric_election_led{election="billing"})
      - alert: NatsfabricNobodyLeads
        expr: |
          (max by (fabric, election) (natsfabric_election_led) or max by (fabric, election) (natsfabric_leader)) == 0
          unless on (fabric) (max by (fabric) (natsfabric_stalled) == 1 or max by (fabric) (natsfabric_connected) == 0)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.election }} in {{ $labels.fabric }} has no leader"
          next: 'fabric-node status -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricTwoLeaders
        expr: sum by (fabric, election) (natsfabric_leader) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Two processes lead {{ $labels.election }}, so two separate servers each have a fabric {{ $labels.fabric }}
          next: 'fabric-node doctor -k {{ reReplaceAll "/" " -e " $labels.fabric }} -s URL,URL with the servers of both'
      - alert: NatsfabricPreemptionLoop
        expr: max by (fabric, election) (natsfabric_election_preemption_loop) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The preferred candidate for {{ $labels.election }} in {{ $labels.fabric }} keeps taking over and failing"
          next: 'fabric-node election show {{ $labels.election }} -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricIndexNotHeld
        expr: |
          (min by (fabric, group) ((natsfabric_unheld_indices - natsfabric_reserved_indices) or natsfabric_unheld_indices) > 0
            or max by (fabric, group) (natsfabric_group_indices) > sum by (fabric, group) (natsfabric_held_indices)
              unless max by (fabric, group) (natsfabric_unheld_indices))
          unless on (fabric) (max by (fabric) (natsfabric_stalled) == 1 or max by (fabric) (natsfabric_connected) == 0)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Some indices or partitions of {{ $labels.group }} in {{ $labels.fabric }} are unassigned
          next: 'fabric-node group show {{ $labels.group }} -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      # The delay allows a member to restart and take its indices back.
      - alert: NatsfabricIndexReserved
        expr: min by (fabric, group) (natsfabric_reserved_indices) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} indices of {{ $labels.group }} in {{ $labels.fabric }} are idle, because they are reserved for a member that is gone"
          next: 'fabric-node group show {{ $labels.group }} -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      # While renewals are on time, more than half of a lease is left.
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
          summary: "Job {{ $labels.job_name }} in {{ $labels.fabric }} failed, was abandoned or was missed"
          next: 'fabric-node job show {{ $labels.job_name }} -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricJobOverdue
        expr: max by (fabric, job_name) (natsfabric_job_overdue) == 1
        labels: {severity: warning}
        annotations:
          summary: "Job {{ $labels.job_name }} in {{ $labels.fabric }} is overdue"
          next: 'fabric-node job show {{ $labels.job_name }} -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricJobSlow
        expr: max by (fabric, job_name) (natsfabric_job_slow) == 1
        labels: {severity: warning}
        annotations:
          summary: "Job {{ $labels.job_name }} in {{ $labels.fabric }} has been running for much longer than usual"
          next: 'fabric-node job show {{ $labels.job_name }} -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      # The delay allows the only host to restart.
      - alert: NatsfabricJobHasNoHost
        expr: |
          max by (fabric, job_name) (natsfabric_job_hosts) == 0
          unless on (fabric) max by (fabric) (natsfabric_stalled) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Job {{ $labels.job_name }} in {{ $labels.fabric }} will not run, because no host follows its schedule"
          next: 'fabric-node job show {{ $labels.job_name }} -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricJobScheduleConflict
        expr: max by (fabric, job_name) (natsfabric_job_schedule_conflict) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The hosts of job {{ $labels.job_name }} in {{ $labels.fabric }} disagree on its schedule or time zone"
          next: 'fabric-node job show {{ $labels.job_name }} -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricJobProblem
        expr: max by (fabric, code) (natsfabric_problems_by_code{code=~"job_interrupted|job_not_started|job_name_clash"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A job in {{ $labels.fabric }} has the problem {{ $labels.code }}"
          next: 'fabric-node job list -k {{ reReplaceAll "/" " -e " $labels.fabric }}'

      - alert: NatsfabricConsumerFailing
        expr: max by (fabric, group) (natsfabric_stream_failing) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Consumer group {{ $labels.group }} in {{ $labels.fabric }} cannot read its stream, or cannot store its outputs or progress"
          next: 'fabric-node status -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricConsumerHasNoMembers
        expr: |
          max by (fabric, group) (natsfabric_stream_behind_messages) > 0
          and max by (fabric, group) (natsfabric_stream_members) == 0
          unless on (fabric) max by (fabric) (natsfabric_stalled) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Consumer group {{ $labels.group }} in {{ $labels.fabric }} has no members, and {{ $value }} messages are waiting"
          next: 'fabric-node consumer show {{ $labels.group }} -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricKeysStuck
        expr: max by (fabric, group) (natsfabric_stream_stuck_keys) > 0 unless max by (fabric, group) (natsfabric_stream_members) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Consumer group {{ $labels.group }} in {{ $labels.fabric }} has {{ $value }} stuck keys"
          next: 'fabric-node consumer show {{ $labels.group }} -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      # This alert stays silent while one of the three above explains the lag.
      - alert: NatsfabricStreamLags
        expr: |
          max by (fabric, group) (natsfabric_stream_oldest_seconds) > 300
          unless max by (fabric, group) (natsfabric_stream_stuck_keys) > 0
          unless max by (fabric, group) (natsfabric_stream_failing) == 1
          unless max by (fabric, group) (natsfabric_stream_members) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Consumer group {{ $labels.group }} in {{ $labels.fabric }} is {{ humanizeDuration $value }} behind its stream"
          next: 'fabric-node consumer show {{ $labels.group }} -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricMessagesSkipped
        expr: |
          time() - (max by (fabric, group) (natsfabric_stream_last_auto_skip_timestamp_seconds) > 0) < 86400
          unless max by (fabric, group) (natsfabric_stream_members) == 0
        labels: {severity: warning}
        annotations:
          summary: "Consumer group {{ $labels.group }} in {{ $labels.fabric }} has skipped a message within the last day"
          next: 'fabric-node consumer show {{ $labels.group }} -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      # The second condition is for a group without members, whose losses have no timestamp.
      - alert: NatsfabricMessagesDeletedUnread
        expr: |
          time() - (max by (fabric, group) (natsfabric_stream_last_loss_timestamp_seconds) > 0) < 3600
          or (max by (fabric, group) (natsfabric_stream_lost_messages + natsfabric_stream_possibly_lost_messages) > 0
            and max by (fabric, group) (natsfabric_stream_members) == 0
            and on (fabric) max by (fabric) (natsfabric_problems_by_code{code="consumer_messages_lost"}) > 0)
        labels: {severity: warning}
        annotations:
          summary: "Consumer group {{ $labels.group }} in {{ $labels.fabric }} has lost messages, or may have, because its stream deleted them unread"
          next: 'fabric-node status -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricInvalidPartition
        expr: max by (fabric, group) (natsfabric_stream_invalid_partition_messages) > 0
        labels: {severity: warning}
        annotations:
          summary: "Consumer group {{ $labels.group }} in {{ $labels.fabric }} cannot handle {{ $value }} messages without a valid partition number"
          next: 'fabric-node status -k {{ reReplaceAll "/" " -e " $labels.fabric }}'

      # Like status, this alert ends a day after the last dead letter, unless their storage is nearly full.
      - alert: NatsfabricDeadLetters
        expr: |
          max by (fabric) (natsfabric_dead_letters) > 0
          and max by (fabric) (natsfabric_problems_by_code{code=~"dead_letters|dead_letters_full"})
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.fabric }} has {{ $value }} durable messages that no receiver could handle"
          next: 'fabric-node mail list -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricMailGrows
        expr: max by (fabric) (deriv(natsfabric_mail_waiting_messages[15m])) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Durable messages of {{ $labels.fabric }} arrive faster than they are handled
          next: 'fabric-node mail list -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricMessagesLost
        expr: sum by (fabric, instance, reason) (rate(natsfabric_messages_lost_total[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is losing messages: {{ $labels.reason }}"
          next: 'fabric-node status -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
