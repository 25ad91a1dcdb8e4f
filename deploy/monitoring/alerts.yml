# Alert rules for Prometheus. List this file under rule_files in its configuration.
# docs/monitoring.md explains the alerts, and docs/reference/metrics.md lists the metrics.
#
# When a deploy removes a target, Prometheus keeps its last sample for two more scrape intervals. At an interval of a minute,
# that outlasts the shorter delays below. So those rules also demand that a problem was seen in two scrapes of one process.
# The rules are tested with intervals of 15 seconds and one minute.
groups:
  - name: natsfabric
    rules:
      - record: fabric:natsfabric_connected:max
        expr: max by (fabric) (natsfabric_connected)
      - record: fabric:natsfabric_status_readable:max
        expr: max by (fabric) (natsfabric_status_readable)
      - record: fabric:natsfabric_mail_waiting_messages:max
        expr: max by (fabric) (natsfabric_mail_waiting_messages)
      # The problem of NATS itself, from the first of three sources that has one: what status shows; the reason why the
      # processes' own renewals fail, if none can read the fabric and none has a lease left; and the loss of all connections.
      # A storage limit comes first, because it also costs a cluster its quorum, and some processes may see only that.
      - record: fabric_code:natsfabric_outage:max
        expr: |
          max by (fabric, code) (natsfabric_problems_by_code{code="nats_storage_full"})
          or on (fabric) max by (fabric, code) (natsfabric_problems_by_code{code=~"nats_.+"})
          or on (fabric) (
            max by (fabric, code) (natsfabric_renewal_failing{code!="nats_unreachable"})
            unless on (fabric) fabric:natsfabric_status_readable:max == 1
            unless on (fabric) natsfabric_lease_remaining_seconds > 0
          )
          or on (fabric) label_replace(1 - (fabric:natsfabric_connected:max == 0), "code", "nats_unreachable", "", "")

      # While NATS is the cause, the alerts about its consequences stay silent.
      - alert: NatsfabricOutage
        expr: |
          fabric_code:natsfabric_outage:max and on (fabric) (
            count_over_time(natsfabric_problems_by_code{code=~"nats_.+"}[5m]) > 1
            or count_over_time(natsfabric_renewal_failing[5m]) > 1
            or count_over_time(natsfabric_connected[5m]) - sum_over_time(natsfabric_connected[5m]) > 1
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ if eq $labels.code "nats_no_quorum" }}NATS has no quorum
            {{- else if eq $labels.code "nats_storage_full" }}JetStream has reached a storage limit
            {{- else if eq $labels.code "nats_unreachable" }}NATS is unreachable
            {{- else if eq $labels.code "nats_write_denied" }}NATS denies the members' writes
            {{- else }}NATS does not accept writes, as with a full disk
            {{- end }}, so no member of {{ $labels.fabric }} can renew its lease
          runbook_url: &entry "https://github.com/natsfabric/natsfabric/blob/main/docs/troubleshooting.md#{{ $labels.code }}"
          next: 'fabric-node doctor -k {{ reReplaceAll "/" " -e " $labels.fabric }}'

      # Every other problem that status shows. The delays cover restarts and deployments.
      - alert: NatsfabricCriticalProblem
        expr: |
          (
            max by (fabric, code, object) (natsfabric_problems_by_object{severity="critical"})
            and on (fabric, code, object) count_over_time(natsfabric_problems_by_object{severity="critical"}[5m]) > 1
          ) unless on (fabric) fabric_code:natsfabric_outage:max
        for: 2m
        labels: {severity: critical}
        annotations: &problem
          summary: '{{ with $labels.object }}{{ . }} in {{ end }}{{ $labels.fabric }} has the problem {{ $labels.code }}'
          runbook_url: *entry
          next: &status 'fabric-node status -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      # Only a running member reports failing workers and stuck keys. So these two problems count for another two minutes,
      # a stuck key only around a time without members. Otherwise each restart of the member would restart the wait.
      - alert: NatsfabricWarning
        expr: |
          (
            max by (fabric, code, object) (
              natsfabric_problems_by_object{severity="warning"}
              and on (fabric, code, object) count_over_time(natsfabric_problems_by_object{severity="warning"}[5m]) > 1
              or max_over_time(natsfabric_problems_by_object{severity="warning", code="work_failing"}[2m])
              or (
                max_over_time(natsfabric_problems_by_object{severity="warning", code="consumer_stuck"}[2m])
                and on (fabric, object) max_over_time(natsfabric_problems_by_object{code="consumer_no_members"}[1m])
              )
            )
          ) unless on (fabric) fabric_code:natsfabric_outage:max
        for: 5m
        labels: {severity: warning}
        annotations: *problem

      # The remaining alerts are about what status cannot know.
      - alert: NatsfabricNobodyReports
        expr: |
          (
            max_over_time(fabric:natsfabric_connected:max[1d])
            unless on (fabric) fabric:natsfabric_status_readable:max == 1
            unless on (fabric) fabric_code:natsfabric_outage:max
          ) or absent_over_time(fabric:natsfabric_connected:max[1d])
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'No process reports the state of {{ or $labels.fabric "any fabric" }}, so its problems raise no alerts'
          next: check that fabric-node web runs, that it can read the fabric, and that Prometheus scrapes it
      - alert: NatsfabricNotConnected
        expr: |
          natsfabric_connected == 0
          and count_over_time(natsfabric_connected[5m]) - sum_over_time(natsfabric_connected[5m]) > 1
          unless on (fabric) fabric_code:natsfabric_outage:max
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.fabric }} is not connected to NATS"
          next: 'on that machine: fabric-node doctor -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      # A leader counts only if it also led three minutes ago. By then its predecessor's last sample is gone. A longer delay
      # would not be enough, because a rolling deploy can hand over the leadership once for each replica.
      - alert: NatsfabricTwoLeaders
        expr: sum by (fabric, election) (natsfabric_leader and natsfabric_leader offset 3m == 1) > 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Two processes lead {{ $labels.election }}, so two separate servers each have a fabric {{ $labels.fabric }}
          next: 'fabric-node doctor -k {{ reReplaceAll "/" " -e " $labels.fabric }} -s URL,URL with the servers of both'
      # An outage can add to the next three for as long as their ranges include it.
      - alert: NatsfabricMembersFail
        expr: |
          max by (fabric) (increase(natsfabric_member_changes_total{kind="failed"}[15m])) > 3
          unless on (fabric) max_over_time(fabric_code:natsfabric_outage:max[20m])
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Members of {{ $labels.fabric }} keep failing
          next: 'fabric-node history -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
      - alert: NatsfabricMessagesLost
        expr: |
          sum by (fabric, instance, reason) (rate(natsfabric_messages_lost_total[5m])) > 0
          unless on (fabric) max_over_time(fabric_code:natsfabric_outage:max[5m])
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is losing messages: {{ $labels.reason }}"
          next: *status
      - alert: NatsfabricMailGrows
        expr: |
          deriv(fabric:natsfabric_mail_waiting_messages:max[15m]) > 0
          unless on (fabric) max_over_time(fabric_code:natsfabric_outage:max[15m])
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Durable messages of {{ $labels.fabric }} arrive faster than they are handled
          next: 'fabric-node mail list -k {{ reReplaceAll "/" " -e " $labels.fabric }}'
