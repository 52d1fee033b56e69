# Completes the arguments of etchd in bash, version 4 or later. The program itself says what fits.
_etchd() {
    local IFS=$' \t\n' line=${COMP_LINE:0:COMP_POINT} words answer more typed word
    # COMP_WORDS is also split at each = and :.
    read -r -d '' -a words <<<"$line"
    if [[ $line == *[[:space:]] ]]; then words+=(''); fi
    mapfile -t answer <<<"$("${1/#\~/$HOME}" __complete "${words[@]:1}" 2>/dev/null)"
    more=${answer[-1]}
    unset 'answer[-1]'
    case $more in
        :0) compopt -o default ;;
        :16) compopt -o dirnames ;;
        :6) compopt -o nospace ;;
    esac
    # What bash replaces begins behind the last = or :.
    typed=${words[-1]}
    if [[ $typed == -*=* ]]; then typed=${typed#*=}; fi
    COMPREPLY=()
    for word in "${answer[@]%%$'\t'*}"; do COMPREPLY+=("${word#"${typed%"$2"}"}"); done
}
complete -F _etchd etchd
