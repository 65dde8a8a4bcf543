# shellcheck shell=bash
# Runs the commands of a guide as printed, and compares their output.
# A prompt such as `web$` names the container, and a bare `$` means ctl. The user ann types each command in /shared.
# In the printed output, a line with only … stands for any lines. A command without printed output has only to succeed.

: "${work:?}"
# The output of the last command.
output=$work/output
: >"$output"
steps_run=0
steps_left=()

fail() { printf 'FAILED: %s\nThe last output:\n%s\n' "$1" "$(<"$output")" >&2; exit 1; }
await() { # COMMAND…
  local end=$((SECONDS + WAIT_TIMEOUT))
  until "$@"; do [ $SECONDS -lt $end ] || fail "$*"; sleep 0.3; done
}

type_command() { # HOST COMMAND
  on "$1" "cd /shared && timeout $WAIT_TIMEOUT runuser -u ann -- bash -c $(printf %q "$2")" </dev/null >"$output" 2>&1
}

# Prints the code blocks of a page, or those between a heading and the next one. Each block ends with its fence.
print_blocks() { # PAGE HEADING
  awk -v wanted="$2" '
    /^ *```/ { is_open = !is_open; indent = index($0, "`"); if (!is_open) print "```"; next }
    !is_open && sub(/^#+ /, "") { heading = $0 }
    is_open && (wanted == "" || heading == wanted) { print substr($0, indent) }' "docs/$1"
}

# Reads the steps of a guide. The functions below run them in order.
open_guide() { # PAGE [HEADING]
  local line part=none
  [ ${#steps_left[@]} = 0 ] || fail "$guide has a command that did not run: ${commands[steps_left[0]]}"
  guide="docs/$1${2:+, \"$2\",}" hosts=() commands=() outputs=() placeholders=()
  echo "── [$SECONDS s] ${guide%,}"

  while IFS= read -r line; do
    if [ "$line" = '```' ]; then
      part=none
    elif [[ $part = continuation || $part = heredoc ]]; then
      commands[-1]+=$'\n'$line
      [[ $line = *\\ || ($part = heredoc && $line != END) ]] || part=output
    elif [[ $line =~ ^([a-z]*)\$\ (.*) ]]; then
      hosts+=("${BASH_REMATCH[1]:-ctl}") commands+=("${BASH_REMATCH[2]}") outputs+=("")
      case $line in *\\) part=continuation ;; *"<<'END'") part=heredoc ;; *) part=output ;; esac
    elif [ $part = output ]; then
      outputs[-1]+=$line$'\n'
    fi
  done < <(print_blocks "$1" "${2-}")

  steps_left=("${!commands[@]}")
  [ ${#steps_left[@]} != 0 ] || fail "$guide has no command"
}

# Replaces a value that differs for each reader, in the remaining steps of the open guide.
replace() { # PRINTED ACTUAL
  [[ "${commands[*]} ${outputs[*]}" = *"$1"* ]] || fail "$guide lacks $1"
  placeholders+=("$1" "$2")
}
fill_placeholders() {
  perl -pe 'BEGIN { %actual = splice @ARGV } for my $printed (keys %actual) { s/(?<!\w)\Q$printed\E(?!\w)/$actual{$printed}/g }' \
    -- "${placeholders[@]}"
}

# Masks what differs between runs: times, the random IPv6 prefix, and with it the width of columns. The number of a
# change depends on the checkpoints and presence events before it.
# shellcheck disable=SC2016 # the backticks are text
normalize() {
  sed -E -e 's/fd[0-9a-f:]+::/PREFIX::/g; s/ +/ /g; s/ $//; s/time [0-9]+ms/time/; s/[0-9-]{10} [0-9:]{8}Z/TIME/g' \
    -e 's/as change ([0-9]+); `cvlanctl revert \1`/as change N; `cvlanctl revert N`/'
}
has_output() { # EXPECTED
  local pattern='' line
  [ -n "$1" ] || return 0
  while IFS= read -r line; do
    if [ "$line" = … ]; then pattern+='(.*\n)*'; else pattern+="\\Q$line\\E\\n"; fi
  done < <(printf %s "$1" | fill_placeholders | normalize)
  normalize <"$output" | grep -Pz "\\A$pattern\\z" >/dev/null
}
prints() { type_command "$1" "$2" && has_output "$3"; } # HOST COMMAND EXPECTED

# Sets `host`, `command` and `expected` to the next step, and shows it.
take_step() {
  [ ${#steps_left[@]} != 0 ] || fail "$guide has no further command"
  local step=${steps_left[0]}
  steps_left=("${steps_left[@]:1}")
  steps_run=$((steps_run + 1))
  host=${hosts[step]} command=$(fill_placeholders <<<"${commands[step]}") expected=${outputs[step]}
  echo "$host\$ $command"
}
check_output() { has_output "$expected" || fail "$guide prints:"$'\n'"$expected"; }

run_step() {
  take_step
  case $command in
    # A reader takes longer to type these than a node takes to connect, or a web server to reload.
    *' node list'* | 'ping '* | 'curl '*) await prints "$host" "$command" "$expected" ;;
    *) type_command "$host" "$command" || fail "$command"; check_output ;;
  esac
}

# Runs the steps before the first command that contains TEXT.
run_before() { # TEXT
  while [ ${#steps_left[@]} != 0 ]; do
    [[ ${commands[steps_left[0]]} != *"$1"* ]] || return 0
    run_step
  done
  fail "$guide has no command with \"$1\""
}
run_through() { run_before "$1"; run_step; } # TEXT
run_rest() { while [ ${#steps_left[@]} != 0 ]; do run_step; done; }
run_guide() { open_guide "$@"; run_rest; } # PAGE [HEADING]
