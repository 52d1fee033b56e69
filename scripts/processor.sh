# Prepares cargo for the processor that ETCHD_PROCESSOR names. Scripts that build read this file with `source`.
# It sets `target` to the arguments for cargo, and `subfolder` to what these add to the path of the results.
# shellcheck shell=bash disable=SC2034
target=()
subfolder=
case ${ETCHD_PROCESSOR:-} in
  '' | "$(uname -m)") ;;
  aarch64)
    triple=aarch64-unknown-linux-gnu
    export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=${CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER:-aarch64-linux-gnu-gcc}
    if ! command -v "$CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER" > /dev/null; then
      echo "${0##*/}: $CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER is missing; install it with:" \
        "apt install gcc-aarch64-linux-gnu libc6-dev-arm64-cross" >&2
      exit 1
    fi
    if [ ! -d "$(rustc --print target-libdir --target $triple)" ]; then
      PATH=${ETCHD_ORACLES:-$PWD/build/oracles}/aarch64/rust/bin:$PATH
    fi
    if [ ! -d "$(rustc --print target-libdir --target $triple)" ]; then
      echo "${0##*/}: Rust's library for aarch64 is missing; install it with: rustup target add $triple" \
        "(without rustup: scripts/fetch-oracles aarch64_rust)" >&2
      exit 1
    fi
    target=(--target "$triple")
    subfolder=/$triple
    ;;
  *)
    echo "${0##*/}: can't build for $ETCHD_PROCESSOR; ETCHD_PROCESSOR has to be aarch64, or this machine's $(uname -m)" >&2
    exit 2
    ;;
esac
