# bash completion for @NAME@

# Prints the commands and flags that may follow a command.
__@NAME@_words() {
    case "$1" in
@WORDS@
        *) return 1 ;;
    esac
}

# Prints the kind of value for "COMMAND|FLAG", or of the arguments for "COMMAND|".
__@NAME@_values() {
    case "$1" in
@VALUES@
        *) return 1 ;;
    esac
}

# Adds the values of a kind that start with a prefix.
__@NAME@_offer() {
    local word prefix="$2"
    case "$1" in
        files | directories)
            # The prefix arrives as it was typed, with its quotes and backslashes.
            prefix="${prefix#[\"\']}"
            while IFS= read -r word; do COMPREPLY+=("$word"); done < <(compgen "-${1:0:1}" -- "${prefix//\\/}")
            # This makes the shell quote the names and append a slash to directories. It works only during completion.
            compopt -o filenames 2> /dev/null || true
            ;;
        words*)
            for word in ${1#words}; do
                if [[ $word == "$prefix"* ]]; then COMPREPLY+=("$word"); fi
            done
            ;;
    esac
}

__@NAME@_complete() {
    local current="${COMP_WORDS[COMP_CWORD]}" path='' kind='' commands='' flags='' word index
    COMPREPLY=()
    for ((index = 1; index < COMP_CWORD; index++)); do
        word="${COMP_WORDS[index]}"
        # bash splits --flag=value into three words.
        if [[ $word == = ]]; then
            kind="${kind:-words true false}"
        elif [[ -n $kind ]]; then
            kind=''
        elif [[ $word == -* ]]; then
            kind=$(__@NAME@_values "$path|$word" || __@NAME@_values "|$word") || kind=''
        elif __@NAME@_words "${path:+$path }$word" > /dev/null; then
            path="${path:+$path }$word"
        fi
    done
    if [[ $current == = ]]; then
        __@NAME@_offer "${kind:-words true false}" ''
    elif [[ -n $kind ]]; then
        __@NAME@_offer "$kind" "$current"
    elif [[ $current == -*=* ]]; then
        # The user has removed = from COMP_WORDBREAKS.
        word="${current%%=*}"
        __@NAME@_offer "$(__@NAME@_values "$path|$word" || __@NAME@_values "|$word")" "${current#*=}"
        COMPREPLY=("${COMPREPLY[@]/#/$word=}")
    else
        for word in $(__@NAME@_words "$path"); do
            if [[ $word == -* ]]; then flags+=" $word"; else commands+=" $word"; fi
        done
        kind=$(__@NAME@_values "$path|") || kind=''
        if [[ $current == -* || -z $commands$kind$current ]]; then
            __@NAME@_offer "words$flags" "$current"
        else
            __@NAME@_offer "words$commands" "$current"
            __@NAME@_offer "$kind" "$current"
        fi
    fi
}

complete -F __@NAME@_complete @NAME@
