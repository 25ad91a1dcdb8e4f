# The archives and packages of a release. .ci/release makes them, and checks that the archives have every file that their pages link to.
version: 2
project_name: fabric-node
before:
  hooks:
    - go run ./cmd/fabric-node docs man build/man1
    - go run ./cmd/fabric-node docs completion build/completion
builds:
  - main: ./cmd/fabric-node
    env: [CGO_ENABLED=0]
    flags: [-trimpath, -buildvcs=true] # the version comes from the tag
    ldflags: [-s -w]
    mod_timestamp: "{{ .CommitTimestamp }}"
    goos: [linux, darwin, windows, freebsd]
    goarch: [amd64, arm64]
archives:
  - formats: [tar.gz]
    format_overrides:
      - goos: windows
        formats: [zip]
    wrap_in_directory: true
    files:
      - LICENSE
      - "*.md"
      - docs
      - deploy
      - examples
      - tests/guarantee-tests.md
      - src: build/man1/*
        dst: man/man1
      - src: build/completion/*
        dst: completion
# Installing a package creates the user "fabric". It enables and starts nothing.
nfpms:
  - formats: [deb, rpm]
    file_name_template: "{{ .ConventionalFileName }}"
    description: |-
      Leader election, jobs, locks and work sharing on NATS
      fabric-node runs commands on one of many hosts, shows the state of a fabric, and includes a NATS server.
    homepage: https://github.com/natsfabric/natsfabric
    maintainer: The natsfabric maintainers
    license: Apache-2.0
    section: admin
    priority: optional
    bindir: /usr/bin
    scripts:
      postinstall: deploy/systemd/postinstall.sh
    contents:
      - {src: deploy/systemd/sysusers.conf, dst: /usr/lib/sysusers.d/fabric-node.conf}
      - {src: deploy/systemd/tmpfiles.conf, dst: /usr/lib/tmpfiles.d/fabric-node.conf}
      - {src: deploy/systemd/*.service, dst: /usr/lib/systemd/system}
      - {dst: /etc/fabric, type: dir}
      - {src: build/man1/*, dst: /usr/share/man/man1}
      - {src: build/completion/fabric-node, dst: /usr/share/bash-completion/completions/fabric-node}
      - {src: build/completion/fabric-node.fish, dst: /usr/share/fish/vendor_completions.d/fabric-node.fish}
      - {src: build/completion/_fabric-node, dst: /usr/share/zsh/vendor-completions/_fabric-node, packager: deb}
      - {src: build/completion/_fabric-node, dst: /usr/share/zsh/site-functions/_fabric-node, packager: rpm}
      - {src: deploy/monitoring/*, dst: /usr/share/fabric-node/monitoring}
      - {src: LICENSE, dst: /usr/share/doc/fabric-node/copyright, packager: deb}
      - {src: LICENSE, dst: /usr/share/licenses/fabric-node/LICENSE, packager: rpm, type: license}
checksum:
  name_template: checksums.txt
