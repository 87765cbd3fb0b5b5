name: prepare
description: Prepares the container of a job that runs tests.

runs:
  using: composite
  steps:
    # The checkout belongs to the runner's user, and the tests run as root.
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
    # A hosted runner guarantees only 14 GB. The job mounts SDKs that roost does not use below /unused.
    - name: Free disk space
      if: runner.environment == 'github-hosted'
      run: |
        find /unused -mindepth 2 -delete
        df --human-readable "$HOME"
      shell: bash
