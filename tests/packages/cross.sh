#!/usr/bin/env bash
# Checks other systems from an x86-64 Linux machine.
#
#   tests/packages/cross.sh macos      `cargo check` of the workspace for Apple silicon. Needs zig, for the C code
#   tests/packages/cross.sh arm64      builds for arm64 Linux, and runs the tutorial under emulation. Needs Linux 6.7, and
#                             Debian's gcc-aarch64-linux-gnu, libc6-dev-arm64-cross and qemu-user
#   tests/packages/cross.sh loopback   runs harness and comparison as on macOS: with 127.0.0.1 alone, and 256 open files. Needs `ip`
#
# The first two need the target's standard library: `rustup target add TARGET`, or the directory of another toolchain
# that has it in CROSS_TOOLCHAIN.
set -euo pipefail
cd "$(dirname "$0")/../.."
readonly OUT=$PWD/target/cross
mkdir -p "$OUT"

cross_cargo() {
  PATH=${CROSS_TOOLCHAIN:+$CROSS_TOOLCHAIN/bin:}$PATH cargo "$@" --locked --target-dir "$OUT"
}

case ${1-} in
macos)
  # zig has other names for targets, and the headers of macOS without CommonCrypto, which mimalloc uses from 10.15 on.
  cat >"$OUT/macos-cc" <<'END'
#!/usr/bin/env bash
for word; do [[ $word = --target=* ]] || words+=("$word"); done
exec zig cc -target aarch64-macos -DMAC_OS_X_VERSION_MIN_REQUIRED=101400 "${words[@]}"
END
  chmod +x "$OUT/macos-cc"
  CC_aarch64_apple_darwin=$OUT/macos-cc AR_aarch64_apple_darwin="zig ar" SDKROOT=$OUT \
    cross_cargo check --workspace --target aarch64-apple-darwin
  ;;
arm64)
  # Static, as in the packages and the image.
  aarch64-linux-gnu-gcc -O2 -c src/packaging/lookup.c -o "$OUT/lookup.o"
  CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc \
    CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUSTFLAGS="-Ctarget-feature=+crt-static -Clink-arg=$OUT/lookup.o" \
    cross_cargo build --target aarch64-unknown-linux-gnu
  export TETRARCH_MANUAL_BIN=$OUT/aarch64-unknown-linux-gnu/debug/tetrarch
  cargo test --workspace --locked --test cluster --no-run
  printf '#!/bin/sh\nexec %s -L /usr/aarch64-linux-gnu "$@"\n' "$(command -v qemu-aarch64)" >"$OUT/emulator"
  chmod +x "$OUT/emulator"
  # `tetrarch dev` starts itself, so the kernel must call the emulator. The rule holds only in this user namespace.
  # shellcheck disable=SC2016 # The inner shell expands them.
  unshare --map-root-user --mount bash -ec '
    mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
    echo ":arm64:M:18:\xb7\x00::$0:" >/proc/sys/fs/binfmt_misc/register
    cargo test --workspace --locked --test cluster -- --exact manual::the_tutorial_runs_as_printed' "$OUT/emulator" |
    tee "$OUT/tutorial.log"
  # Cargo also succeeds if there is no such test.
  grep -q '^test result: ok\. 1 passed' "$OUT/tutorial.log"
  ;;
loopback)
  cargo build --workspace --locked
  # shellcheck disable=SC2016 # The inner shell expands it.
  unshare --map-root-user --net bash -ec '
    ip link set lo up && ip address del 127.0.0.1/8 dev lo && ip address add 127.0.0.1/32 dev lo && ulimit -Sn 256
    target/debug/tetrarch-jepsen test -w register -n partition,kill,pause,replace --rate 100 --until-ok 300 --seed 1 \
      --time-limit 5m --binary target/debug/tetrarch --store "$0/store"
    target/debug/tetrarch bench compare --overview --duration 4s --out "$(mktemp -d "$0/report.XXX")"' "$OUT"
  ;;
*) sed -n '2,10s/^# \{0,1\}//p' tests/packages/cross.sh >&2 && exit 2 ;;
esac
