# The archives of a release. .ci/release makes them, and checks that they have every file that their pages link to.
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
      - src: build/man1/*
        dst: man/man1
      - src: build/completion/*
        dst: completion
checksum:
  name_template: checksums.txt
