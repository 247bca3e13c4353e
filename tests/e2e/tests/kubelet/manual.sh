# shellcheck shell=bash
# Reads commands from the manual of the checkout in $PROJECT.

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# block PAGE HEADING NUMBER [PLACEHOLDER=VALUE]...: prints an `sh` block of a section in docs/, counting from 1.
block() {
    local text pair
    text=$(awk -v heading="$2" -v number="$3" '
        /^ *```/ { fenced = !fenced; selected = fenced && section == heading && /```sh/ && ++count == number; next }
        !fenced && sub(/^#+ /, "") { section = $0 }
        selected' "$PROJECT/docs/$1")
    [[ $text ]] || fail "$1 has no block $3 under '$2'"
    for pair in "${@:4}"; do text=${text//"${pair%%=*}"/"${pair#*=}"}; done
    echo "[$SECONDS s] $1: $2" >&2
    echo "$text"
}
