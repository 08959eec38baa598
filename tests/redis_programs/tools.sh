# The command-line tools of Valkey: `tools.sh NAME PORT PORT PORT`. See run.py.
set -euo pipefail
name="$1" first="$2" second="$3"

expect() {
    local wanted="$1" got
    shift
    got="$(valkey-cli -h 127.0.0.1 "$@")"
    [ "$got" = "$wanted" ] || { echo "valkey-cli $*: expected '$wanted', got '$got'" >&2 && exit 1; }
}

if [ "$name" = valkey-cli ]; then
    expect OK -p "$first" set cli:a 1 ex 100
    expect 2 -p "$second" -3 incr cli:a
    expect cli:a -p "$second" --scan --pattern 'cli:*'
    expect 1 -p "$first" hset cli:h f v
    expect '{"f":"v"}' -p "$second" --json hgetall cli:h
    expect 2 -p "$first" eval "return redis.call('get', KEYS[1])" 1 cli:a
    expect $'OK\nQUEUED\n3' -p "$first" <<<$'multi\nincr cli:a\nexec'
    printf 'SET cli:%s x\r\n' {1..100} | valkey-cli -h 127.0.0.1 -p "$first" --pipe | grep 'errors: 0, replies: 100'
else
    report="$(valkey-benchmark -h 127.0.0.1 -p "$first" -n 1000 --csv -t set,get,incr,mset,sadd,hset)"
    [ "$(grep -cE '^"(SET|GET|INCR|MSET|SADD|HSET)' <<<"$report")" -eq 6 ]
    expect 1000 -p "$second" get counter:__rand_int__
fi
"$name" --version | cut -d ' ' -f 2
