name: nightly

on:
  schedule:
    - cron: '23 2 * * *'
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: .ci/github scripts/test --only advisories

  seeds:
    runs-on: ubuntu-24.04
    # GitHub ends every job after six hours.
    timeout-minutes: 350
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: .ci/github scripts/test --seeds
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: failures
          path: |
            target/test-logs
            fuzz/libfuzzer/artifacts
          retention-days: 30
