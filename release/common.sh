# What `build`, `check` and `audit` share. They source this file.
# shellcheck shell=bash disable=SC2034
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
dist=$root/target/dist
tools=$root/target/release-tools
export PIP_DISABLE_PIP_VERSION_CHECK=1
# The scripts change their folder, and Cargo would resolve a relative path anew each time.
if [[ ${CARGO_TARGET_DIR:-/} != /* ]]; then
    CARGO_TARGET_DIR=$PWD/$CARGO_TARGET_DIR
fi
cd "$root"

fail() {
    echo "error: $*" >&2
    exit 1
}

# Prints the comment at the top of the script, and exits with the given status.
usage() {
    sed -n '2,/^$/s/^# \{0,1\}//p' "$root/release/${0##*/}"
    exit "$1"
}

step() {
    local name=$1 began=$SECONDS
    shift
    printf '\n== %s\n' "$name"
    ("$@")
    printf -- '-- %s: %d s\n' "$name" $((SECONDS - began))
}

install_python_tools() {
    if ! cmp -s "$root/release/requirements.txt" "$tools/requirements.txt"; then
        python3 -m venv "$tools"
        "$tools/bin/pip" install --quiet --requirement "$root/release/requirements.txt"
        cp "$root/release/requirements.txt" "$tools"
    fi
}
