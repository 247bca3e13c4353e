#compdef @NAME@

_@NAME@() {
    local command='' kind='' next word
    local -a found
    local -A following values
    # The commands and flags that may follow each command.
    following=(
@WORDS@
    )
    # The kind of value for "COMMAND|FLAG", or of the arguments for "COMMAND|".
    values=(
@VALUES@
    )
    for word in "${(@)words[2,CURRENT-1]}"; do
        next="${command:+$command }$word"
        if [[ -n $kind ]]; then
            kind=''
        elif [[ $word == -* ]]; then
            kind="${values[$command|$word]:-${values[|$word]}}"
        elif [[ -n ${following[/$next]} ]]; then
            command="$next"
        fi
    done
    if [[ -z $kind && $PREFIX == -*=* ]]; then
        word="${PREFIX%%=*}"
        kind="${values[$command|$word]:-${values[|$word]:-words true false}}"
        compset -P 1 '*='
    elif [[ -z $kind ]]; then
        found=(${=following[/$command]})
        if [[ $PREFIX != -* ]]; then
            found=(${found:#-*})
            kind="${values[$command|]}"
        fi
        compadd -a found
    fi
    case "$kind" in
        files) _files ;;
        directories) _files -/ ;;
        words*) compadd -- ${=kind#words} ;;
    esac
    (( compstate[nmatches] ))
}

compdef _@NAME@ @NAME@

# In a directory of $fpath, this file is the body of the function, and its first call only gets as far as here.
if [ "$funcstack[1]" = "_@NAME@" ]; then
    _@NAME@
fi
