# .ci/run applies these linters to all code, including tests. .ci/tools pins the version.
# Rules about imports are not repeated here, because tests/repo/arch_test.go checks them.
version: "2"
issues:
  max-issues-per-linter: 0
  max-same-issues: 0
linters:
  default: none
  enable:
    - errcheck     # an error is handled, or dropped explicitly with "_ ="
    - errorlint    # errors are matched with errors.Is and errors.AsType, so that wrapping is safe
    - forbidigo    # calls that do not belong in library code
    - govet
    - ineffassign  # an assignment that is never read is usually a mistake
    - modernize    # the idioms of the Go version in go.mod
    - nolintlint   # every exception gives its reason
    - sloglint     # a log call does not mix key-value pairs and attributes
    - staticcheck
    - unused
  settings:
    errcheck:
      exclude-functions:
        # The library's cleanup calls fail only if the connection is already closed.
        - (*github.com/nats-io/nats.go.Subscription).Unsubscribe
        - (github.com/nats-io/nats.go/jetstream.KeyWatcher).Stop
        - (*github.com/natsfabric/natsfabric/fabric.OutStream).Abort
        - (*github.com/natsfabric/natsfabric/fabric.InStream).Abort
        # If leaving or releasing fails, the lease expires instead.
        - (*github.com/natsfabric/natsfabric/fabric.Node).Leave
        - (*github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli.App).Leave
        - (*github.com/natsfabric/natsfabric/internal/coordination/lease.Grant).Release
        # This fails only if the client has disconnected.
        - (net/http.ResponseWriter).Write
        # These fail only if their context ends, which the caller's loop checks next.
        - github.com/natsfabric/natsfabric/internal/base/pause.For
        - github.com/natsfabric/natsfabric/internal/base/pause.SlowBackoff
        - github.com/natsfabric/natsfabric/internal/base/pause.BeforeRetry
        - github.com/natsfabric/natsfabric/internal/base/pause.Backoff
    errorlint:
      errorf: false # %v is deliberate where callers must not match the cause
    forbidigo:
      forbid:
        - pattern: ^time\.Sleep$
          msg: use pause.For, which a context can cancel
        - pattern: ^context\.Background$
          msg: use the caller's context, or context.WithoutCancel of it
        - pattern: ^fmt\.Print
          msg: libraries log through Config.Logger
    govet:
      enable: [nilness]
    nolintlint:
      require-explanation: true
      require-specific: true
    sloglint:
      no-mixed-args: true
    staticcheck:
      # The defaults of the staticcheck command. The QF checks are editor refactorings, not findings.
      checks: [all, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022, -ST1023, -QF*]
  exclusions:
    presets:
      - std-error-handling # Close, Flush, Remove and printing to the terminal
    rules:
      # Programs and tests own their process, so they may sleep, print and create root contexts.
      - path: _test\.go|^(cmd|examples|tests)/|^internal/natstest/
        linters: [forbidigo]
      # Tests ignore the results of cleanup and of calls that they make fail on purpose.
      # They compare errors with == to assert that an error is returned unwrapped.
      - path: _test\.go|^internal/natstest/
        linters: [errcheck, errorlint]
      # These errors are signals between internal functions. Wrapped, they are results for the caller, and must not match.
      - source: '[=!]= (call\.ErrBounced|errConnBroke|errInterrupted|publish\.ErrLinkReplaced|io\.EOF)'
        linters: [errorlint]
formatters:
  enable: [gofmt]
