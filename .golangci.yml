# Few linters, each for a reason. What the tests check too (imports, documents) is
# repeated so that editors show it; the tests are the authority.
version: "2"
linters:
  default: none
  enable:
    - errcheck     # an error is returned, logged or explained, never dropped by accident
    - errorlint    # errors are matched with errors.Is and errors.AsType, never by text
    - govet        # what go vet finds, and the analyzers below
    - staticcheck  # the same as the pinned tool in CONTRIBUTING.md
    - unused       # what nobody calls is deleted
    - ineffassign  # an assignment that is never read is a slip
    - unparam      # a parameter that is always the same is no parameter
    - modernize    # one way of writing things, that of the Go version in go.mod
    - usetesting   # tests use t.Context and t.TempDir
    - fatcontext   # a context that grows in a loop leaks
    - sloglint     # log keys are the ones in CONTRIBUTING.md, not mixed styles
    - nolintlint   # an exception carries its reason
    - depguard     # the arrows between packages, docs/internals/design.md
    - forbidigo    # what library code never does
  settings:
    govet:
      enable: [nilness, lostcancel, copylocks]
    sloglint:
      no-mixed-args: true
    nolintlint:
      require-explanation: true
      require-specific: true
    depguard:
      rules:
        library:
          files:
            - "**/fabric/*.go"
            - "**/election/*.go"
            - "**/balance/*.go"
            - "**/internal/**/*.go"
            - "!$test"
            - "!**/internal/natstest/*.go"
          deny:
            - pkg: github.com/nats-io/nats-server
              desc: a client must not link a server
            - pkg: testing
              desc: test code stays in tests
            - pkg: github.com/spf13/cobra
              desc: the command line is for cmd/
        election:
          files: ["**/election/*.go", "!$test"]
          deny:
            - pkg: github.com/natsfabric/natsfabric/balance
              desc: election and balance do not know each other
        balance:
          files: ["**/balance/*.go", "!$test"]
          deny:
            - pkg: github.com/natsfabric/natsfabric/election
              desc: election and balance do not know each other
    forbidigo:
      forbid:
        - pattern: ^time\.Sleep$
          msg: wait for an event, or for a timer and a context
        - pattern: ^context\.Background$
          msg: the caller's context, or context.WithoutCancel of it
        - pattern: ^fmt\.Print
          msg: libraries log through Config.Logger
  exclusions:
    rules:
      - path: _test\.go|cmd/|internal/natstest/
        linters: [forbidigo, unparam]
formatters:
  enable: [gofmt, goimports]
