name: night
on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  # Together the campaigns take longer than a job may, so each is a job of its own.
  list:
    runs-on: ubuntu-latest
    timeout-minutes: 10
    outputs:
      night: ${{ steps.list.outputs.night }}
      campaigns: ${{ steps.list.outputs.campaigns }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        run: |
          campaigns=$(.ci/night list)
          echo "campaigns=$(jq -Rnc '[inputs]' <<<"$campaigns")" >>"$GITHUB_OUTPUT"
          echo "night=$(date -u +%F)" >>"$GITHUB_OUTPUT"
  campaign:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        campaign: ${{ fromJSON(needs.list.outputs.campaigns) }}
    runs-on: ubuntu-latest
    timeout-minutes: 350
    env:
      NIGHT: ${{ needs.list.outputs.night }}
      CAMPAIGN: ${{ matrix.campaign }}
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # tests build the previous release from the history
      - uses: actions/setup-go@v5
        with:
          go-version: "1.27"
      - run: sudo apt-get update && sudo apt-get install -y etcd-server prometheus strace groff debootstrap systemd-container # prometheus has promtool
      - if: matrix.campaign == 'platforms'
        run: sudo apt-get install -y --no-install-recommends wine wine64 gcc-mingw-w64-x86-64-win32 qemu-user
      - uses: mamba-org/setup-micromamba@v2
      - name: install the programs without which tests are skipped
        run: |
          micromamba create -y -p "$RUNNER_TEMP/tools" -c conda-forge kubernetes-server kubernetes-client etcd goreleaser
          GOBIN=$RUNNER_TEMP/tools/bin go install "$(grep apidiff .ci/tools)"
          echo "$RUNNER_TEMP/tools/bin" >>"$GITHUB_PATH"
      - run: sudo env "PATH=$PATH" "NIGHT=$NIGHT" .ci/night "$CAMPAIGN" # some faults need root
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: logs-${{ matrix.campaign }}
          path: build/night-logs
  report:
    needs: [list, campaign]
    if: ${{ !cancelled() && needs.list.result == 'success' }}
    runs-on: ubuntu-latest
    timeout-minutes: 10
    permissions:
      contents: write # the reports go to the branch night
    env:
      NIGHT: ${{ needs.list.outputs.night }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version: "1.27"
      - uses: actions/download-artifact@v4
        with:
          pattern: logs-*
          merge-multiple: true
          path: build/night-logs
      - name: take the earlier reports
        run: |
          if git fetch origin night:night; then
            git worktree add build/night night
          else
            git worktree add --orphan -b night build/night
          fi
      - run: .ci/night report
      - name: publish the reports, failures included
        if: always()
        run: |
          cat "build/night/$NIGHT.md" >>"$GITHUB_STEP_SUMMARY"
          cd build/night
          git add .
          git -c user.name=night -c user.email=night@users.noreply.github.com commit -m "Night of $NIGHT"
          git push origin night
