name: package

on:
  push:
    tags: ['v[0-9]*']

# The files stay an artifact of the run. Publishing them is a separate decision.
permissions:
  contents: read

jobs:
  package:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      # Before 6.0.2, this action drops the annotation of the tag.
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: .ci/github scripts/package --arch all --tag "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v7
        with:
          name: weft-${{ github.ref_name }}
          path: target/dist
          if-no-files-found: error
