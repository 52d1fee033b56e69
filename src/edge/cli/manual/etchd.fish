# Completes the arguments of etchd in fish. The program itself says what fits.
function __etchd_complete
    set -l words (commandline -opc)
    set -l typed (commandline -ct)
    set -l program (string replace -r '^~(?=/)' -- "$HOME" $words[1])
    set -l answer ($program __complete $words[2..-1] "$typed" 2>/dev/null)
    # The candidates behind a flag with = are values, and fish wants whole words.
    set -l flag (string match -r -- '^-[^=]*=' "$typed")
    set -l value (string replace -- "$flag" '' "$typed")
    switch "$answer[-1]"
        case :0
            set answer (__fish_complete_path "$value")
        case :16
            set answer (__fish_complete_directories "$value" '')
        case '*'
            set -e answer[-1]
    end
    for line in $answer
        printf '%s%s\n' "$flag" "$line"
    end
end
complete -c etchd -f -a '(__etchd_complete)'
