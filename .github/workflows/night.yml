name: night
on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
permissions:
  contents: write # the reports go to the branch night
jobs:
  campaigns:
    runs-on: ubuntu-latest
    timeout-minutes: 350
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # tests build earlier releases from the history
      - uses: actions/setup-go@v5
        with:
          go-version: "1.26"
      - run: sudo apt-get update && sudo apt-get install -y etcd-server prometheus strace groff debootstrap systemd-container # prometheus has promtool
      - run: sudo apt-get install -y --no-install-recommends wine wine64 gcc-mingw-w64-x86-64-win32 qemu-user # for .ci/platforms
      - uses: mamba-org/setup-micromamba@v2
      - name: install the programs without which tests are skipped
        run: |
          micromamba create -y -p "$RUNNER_TEMP/tools" -c conda-forge kubernetes-server kubernetes-client etcd goreleaser
          GOBIN=$RUNNER_TEMP/tools/bin go install "$(grep apidiff .ci/tools)"
          echo "$RUNNER_TEMP/tools/bin" >>"$GITHUB_PATH"
      - name: take the earlier reports
        run: |
          if git fetch origin night:night; then
            git worktree add build/night night
          else
            git worktree add --orphan -b night build/night
          fi
      - run: sudo env "PATH=$PATH" .ci/night # some faults need root
      - name: publish the reports, failures included
        if: always()
        run: |
          sudo chown -R "$USER" build
          cat build/night/"$(date -u +%F)".md >>"$GITHUB_STEP_SUMMARY"
          cd build/night
          git add .
          git -c user.name=night -c user.email=night@users.noreply.github.com commit -m "Night of $(date -u +%F)"
          git push origin night
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: logs
          path: build/night-logs
