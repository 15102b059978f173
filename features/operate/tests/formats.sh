#!/usr/bin/env bash
# Checks the Kubernetes objects, the alert rules and the Grafana queries with the tools of those
# formats. Usage: formats.sh target/debug/operate_fixture
set -euo pipefail
monitoring=$(dirname "$0")/../monitoring
scratch=$(mktemp -d)
trap 'rm -r "$scratch"' EXIT

if command -v kubernetes-validate >/dev/null; then
    "$1" manifest no shop:1.0 --max-nodes 5 --gpus 1 --http-port 8000 --env A=b \
        --state "$scratch/state" -- --note 'a: "b" #c' >"$scratch/all.yaml"
    "$1" manifest -f "$(dirname "$0")/../../../tests/kubernetes/cluster.toml" --state "$scratch/state" >"$scratch/file.yaml"
    kubernetes-validate --strict "$scratch/all.yaml" "$scratch/file.yaml"
else
    echo "SKIPPED: formats.sh::kubernetes needs kubernetes-validate (pip install kubernetes-validate)"
fi

if command -v promtool >/dev/null; then
    printf 'groups:\n- name: grafana\n  rules:\n' >"$scratch/queries.yml"
    grep -no '"expr": "[^"]*"' "$monitoring/grafana.json" |
        sed -E 's/^([0-9]+):(.*)/  - {record: line\1, \2}/' >>"$scratch/queries.yml"
    promtool check rules "$monitoring/alerts.yml" "$scratch/queries.yml"
    promtool test rules "$(dirname "$0")/alerts.yml"
else
    echo "SKIPPED: formats.sh::prometheus needs promtool (apt install prometheus)"
fi
