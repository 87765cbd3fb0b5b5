# shellcheck shell=bash
# The build and the linter share these settings, so that they compile each library only once. Without optimization,
# inlining and debug information, the libraries compile faster.
export CGO_ENABLED=0 GOGC=400 GOFLAGS="-buildvcs=false '-gcflags=all=-N -l -dwarf=false' -ldflags=-s"
