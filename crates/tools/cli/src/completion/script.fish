# fish completion for @NAME@

# Prints the commands and flags that may follow a command, with their descriptions.
function __@NAME@_words
    switch "$argv[1]"
@WORDS@
        case '*'
            return 1
    end
end

# Prints the kind of value for "COMMAND|FLAG", or of the arguments for "COMMAND|".
function __@NAME@_values
    switch "$argv[1]"
@VALUES@
        case '*'
            return 1
    end
end

function __@NAME@_complete
    set -l current (commandline -ct)
    set -l path
    set -l kind
    set -l flag
    for word in (commandline -opc)[2..-1]
        if test -n "$kind"
            set kind
        else if string match -q -- '-*' $word
            set kind (__@NAME@_values "$path|$word"; or __@NAME@_values "|$word")
        else if __@NAME@_words (string trim -- "$path $word") >/dev/null
            set -a path $word
        end
    end
    if test -z "$kind"; and string match -q -- '-*=*' "$current"
        set -l parts (string split -m 1 = -- $current)
        set kind (__@NAME@_values "$path|$parts[1]"; or __@NAME@_values "|$parts[1]")
        set flag "$parts[1]="
        set current $parts[2]
    else if test -z "$kind"; and string match -q -- '-*' "$current"
        __@NAME@_words "$path" | string match -- '-*'
    else if test -z "$kind"
        __@NAME@_words "$path" | string match -v -- '-*'
        set kind (__@NAME@_values "$path|")
    end
    set -l found
    switch "$kind"
        case files
            set found (__fish_complete_path "$current")
        case directories
            set found (__fish_complete_directories "$current")
        case 'words *'
            set found (string split ' ' -- $kind)[2..-1]
    end
    for word in $found
        printf '%s%s\n' "$flag" $word
    end
end

complete -c @NAME@ -e
complete -c @NAME@ -f -a '(__@NAME@_complete)'
