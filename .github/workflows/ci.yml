name: ci
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # tests build the previous release from the history
      - uses: actions/setup-go@v5
        with:
          go-version: "1.27"
      - run: go test -timeout 15m ./...
        env:
          FABRIC_TEST: medium
  test-386:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version: "1.27"
      - run: .ci/platforms 386
  checks:
    strategy:
      fail-fast: false
      matrix:
        part: [lint, library, race, command, clusters]
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # tests build the previous release from the history
      - uses: actions/setup-go@v5
        with:
          go-version: "1.27"
      - run: FABRIC_TEST=ci .ci/run ${{ matrix.part }}
  vulnerabilities:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version: "1.27"
      # Not part of .ci/run, because its result depends on an online database, and so on the day.
      - run: go run "$(grep govulncheck .ci/tools)" ./...
