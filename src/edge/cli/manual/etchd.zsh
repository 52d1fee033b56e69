#compdef etchd
# Completes the arguments of etchd in zsh. The program itself says what fits.
_etchd() {
    local more
    local -a answer space
    answer=("${(@f)$("${(Q)words[1]/#\~/$HOME}" __complete "${(@Q)words[2,CURRENT-1]}" "${(Q)PREFIX}" 2>/dev/null)}")
    more=$answer[-1]
    answer=("${(@)answer[1,-2]}")
    # Behind a flag with = only the value is completed.
    if [[ $PREFIX == -*=* ]]; then compset -P 1 '*='; fi
    case $more in
        :0) _files ;;
        :16) _files -/ ;;
        :4 | :6)
            if [[ $more == :6 ]]; then space=(-S ''); fi
            # The form of _describe: a colon ends the word, and a backslash makes it a part of the text.
            answer=("${(@)answer//\\/\\\\}")
            answer=("${(@)answer//:/\\:}")
            answer=("${(@)answer/$'\t'/:}")
            _describe -t arguments argument answer "${(@)space}"
            ;;
    esac
}
# zsh calls the function of this name when it loads the file from its fpath.
if [[ ${funcstack[1]} == _etchd ]]; then _etchd "$@"; else compdef _etchd etchd; fi
