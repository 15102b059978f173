# shellcheck shell=bash disable=SC2154
# The steps of `.ci/run`, which sets `target`. A step that lacks something prints `SKIPPED: NAME needs WHAT`.

# The same settings as those of `tests/run`, so that everything is compiled once.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false
if pkg-config --atleast-version=3 openssl 2>/dev/null; then
    export OPENSSL_NO_VENDOR=1
fi

if [[ ${CI-} == true ]]; then
    export MOBULA_TEST_MODEL=all-MiniLM-L6-v2
fi

# The arguments of Cargo for all packages and features that do not depend on DataFusion.
read -ra without_sql < <(cd tests && python3 -B -c 'from runner import tiers; print(*tiers.LINTED_WITHOUT_SQL)')

# Takes the compiled libraries from the machine's cache with `restore`, and updates that cache with `store`.
libraries() {
    PYTHONPATH=tests python3 -B -m runner.cache "$1"
}

packages() {
    apt_install ffmpeg iproute2 nats-server openssh-server openssl pgbouncer postgresql python3-venv "$@"
}

# Some packages start servers, so they are installed only with CI=true. Tests that lack one say SKIPPED.
apt_install() {
    local packages=("$@")
    if [[ ${CI-} != true || $EUID != 0 ]] || ! command -v apt-get >/dev/null; then
        echo "not installing ${packages[*]}"
    elif ! dpkg -s "${packages[@]}" &>/dev/null; then
        apt-get update -qq
        DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends "${packages[@]}" >/dev/null
    fi
}

# Python takes a large share of the tests' time, and a build without profile-guided optimisation is a quarter slower.
interpreter() {
    local is_optimised='import sysconfig; assert "enable-optimizations" in sysconfig.get_config_var("CONFIG_ARGS")'
    if [[ ${CI-} == true && ! -d $target/venv ]] && command -v micromamba >/dev/null &&
        ! python3 -c "$is_optimised" 2>/dev/null; then
        conda_install interpreter "python=$(python3 -c 'import sys; print(*sys.version_info[:2], sep=".")')"
        "$target/conda/interpreter/bin/python" -m compileall -q "$target"/conda/interpreter/lib/python3.*/ >/dev/null || true
        "$target/conda/interpreter/bin/python" -m venv "$target/venv"
    fi
}

format() {
    cargo fmt --all --check
    cargo fmt --manifest-path tests/consumer/Cargo.toml --check
    cargo fmt --manifest-path fuzz/Cargo.toml --check
    cargo fmt --manifest-path benches/rivals/Cargo.toml -p rivals -p rivals-ractor --check
}

# Runs a command of Cargo that links nothing, and therefore need not compile librdkafka again.
check() {
    cargo "$1" --locked --config "target.$(rustc --print host-tuple).rdkafka.rustc-link-lib=[]" "${@:2}"
}

lints() {
    check clippy "$@" --all-targets -- -D warnings
}

# JSON is several times faster to write than the pages, and has the same warnings. Naming an example selects the
# features of the dev-dependencies, with which the lints have already checked all libraries.
documents() {
    RUSTDOC=$PWD/.ci/rustdoc-json RUSTDOCFLAGS="-D warnings" \
        check doc "$@" --no-deps --lib --example counter
}

# What a plain `cargo test` builds. In the other steps, the rest of the workspace turns on features of its dependencies.
default_features() {
    check check --all-targets
}

# The features that `pip install ./python` builds, which lack some that the other steps have.
wheel_features() {
    check clippy -p mobula --features wheel --bin mobula -- -D warnings
}

# The suites for the additions belong to the workspace, so the lints check them.
rivals() {
    CARGO_TARGET_DIR=$target cargo check --locked --manifest-path benches/rivals/Cargo.toml
    # In a build of its own, ractor does not get the feature `cluster`.
    CARGO_TARGET_DIR=$target cargo check --locked --manifest-path benches/rivals/Cargo.toml -p rivals-ractor
}

# What the tests of pipelines, streams and services use; without it, some of them say SKIPPED.
data_tools() {
    [[ -x $target/venv/bin/pip ]] || python3 -m venv "$target/venv"
    # Hundreds of processes import these two, and may be told not to write bytecode themselves.
    pip_install --compile numpy pyarrow
    pip_install 'confluent-kafka[avro]' flask flask-cors 'moto[s3]' 'onnxruntime; python_version < "3.15"' websockets
}

table_formats() {
    pip_install --compile deltalake 'pyiceberg[pyiceberg-core,sql-sqlite]>=0.12,<0.13' pylance
}

# Pipelines, tables and checkpoints on moto, Azurite and an imitation of Google's store, in a network namespace.
clouds() {
    if ! command -v ip >/dev/null || ! unshare --net --map-root-user true; then
        echo "SKIPPED: clouds needs namespaces (apt install iproute2, and permit unshare)"
        return
    fi
    pip_install obstore
    local -x PATH=$target/azurite/node_modules/.bin:$target/venv/bin:$PATH
    npm install --silent --no-audit --no-fund --ignore-scripts --prefix "$target/azurite" azurite@3
    python tests/clouds/check.py
}

# NVIDIA's assembler needs no GPU. The generations are those from Volta to Blackwell.
kernels() {
    local ptxas kernel generation
    python3 -m venv "$target/environments/nvcc"
    inside nvcc pip install --quiet 'nvidia-cuda-nvcc-cu12==12.9.*'
    ptxas=$(find "$target/environments/nvcc" -name ptxas)
    for kernel in cluster/resources/src/device/cuda/*.ptx; do
        for generation in 70 75 80 86 89 90 100 120; do
            "$ptxas" -arch="sm_$generation" "$kernel" -o /dev/null
        done
    done
}

example() {
    "$target/debug/examples/$1" "${@:2}"
}

# Mobula without libp2p, which the simulation does not need.
simulation() {
    cargo clippy --locked -p mobula --no-default-features --example simulate -- -D warnings
}

# Runs the simulated tests with new seeds, a batch at a time, until MOBULA_SEED_MINUTES have passed after the build.
# The first seed is MOBULA_FIRST_SEED, or else the Unix time, so that each night has other seeds.
new_seeds() {
    local first=${MOBULA_FIRST_SEED:-$(date +%s)} batch=20
    local test=(cargo test --locked --release --config=profile.release.codegen-units=16 -p mobula -p mobula-serve
        -p mobula-durable "--features=mobula/keyed,mobula/simulation,mobula-serve/simulation,mobula-durable/simulation")
    # The tests that are left out expect certain seeds, or a failure.
    local own=(--test=simulation -- --skip=runs:: --skip=is_really_cut_off)
    local others=(--test=cluster --test=serve --test=durable -- simulated::)
    "${test[@]}" --no-run --test=simulation "${others[@]}"
    local next=$first end=$((SECONDS + 60 * ${MOBULA_SEED_MINUTES:-20}))
    while ((next == first || SECONDS < end)); do
        with_seeds "$next..$((next + batch))" "${test[@]}" --quiet "${own[@]}"
        with_seeds "$next..$((next + batch))" "${test[@]}" --quiet "${others[@]}"
        next=$((next + batch))
    done
    echo "each test has passed the $((next - first)) seeds $first..$next"
}

with_seeds() {
    if ! MOBULA_SEEDS=$1 "${@:2}"; then
        echo "To repeat this, run the following. A failure above names the one seed that it needs."
        echo "MOBULA_SEEDS=$*"
        return 1
    fi
}

# Every interleaving of the lock-free code, with up to this many pre-emptions.
loom() {
    RUSTFLAGS="--cfg mobula_loom" LOOM_MAX_PREEMPTIONS=$1 LOOM_MAX_BRANCHES=10000 \
        CARGO_TARGET_DIR=$target/loom CARGO_PROFILE_RELEASE_OPT_LEVEL=1 \
        cargo test --locked -p mobula-actors --release --lib loom_
}

# A stranger's package, with a lock file of its own.
consumer() {
    CARGO_TARGET_DIR=$target/consumer cargo test --locked --manifest-path tests/consumer/Cargo.toml "$@"
}

# It has the default features, which must not cause warnings. Cargo repeats them without compiling again.
consumer_build() {
    consumer --no-run
    if consumer --no-run 2>&1 | grep '^warning'; then
        return 1
    fi
}

# The counter in both places.
counter() {
    example counter
    example counter --remote
}

# A service that has begun to answer ends with status 0 on SIGTERM.
service() {
    local output pid line
    exec {output}< <(exec "$target/debug/examples/service")
    pid=$!
    read -r -t 60 -u "$output" line
    kill -TERM "$pid"
    wait "$pid"
    [[ $line == "ticket 1" ]]
}

# A graph of steps, one of which crashes and is tried again; and one that nobody answers.
agents() {
    local result
    result=$(example agents --answer yes --json)
    printf '%s\n' "$result"
    grep -q '"ok":true' <<<"$result" && grep -q '"attempts":2' <<<"$result"
    # Nobody answers: the pipe is at its end.
    if example agents --json </dev/null; then
        echo "a workflow without an answer came to its end" >&2
        return 1
    fi
}

# Money between actors, also while some of them panic. Its exit code says whether it is all there.
accounts() {
    example accounts --actors 20000 --json
}

# The main job, shorter: two nodes killed, nothing lost, nothing counted twice, digests equal.
main_job() {
    local result
    result=$(example fraud --json --events 40000 | tail -n 1)
    printf '%s\n' "$result"
    local digest oracle
    digest=$(field digest "$result")
    oracle=$(field oracle_digest "$result")
    if [[ -z $digest || $digest != "$oracle" ]]; then
        echo "the digest is not the oracle's" >&2
        return 1
    fi
    for count in lost duplicated; do
        if ! grep -Eq "\"$count\" *: *0[,}]" <<<"$result"; then
            echo "$count is not 0" >&2
            return 1
        fi
    done
    if [[ $(grep -o '"recovery_ms"' <<<"$result" | wc -l) -ne 2 ]]; then
        echo "two kills were expected" >&2
        return 1
    fi
}

# A real model in processes of Python.
python_actors() {
    pip_install cloudpickle pandas scikit-learn
    example digits --python "$target/venv/bin/python" --json
}

newest_python() {
    has_micromamba newest_python "Python 3.15" || return 0
    local -x MOBULA_TEST_VENV=$target/environments/newest
    conda_install newest python=3.15
    "$target/conda/newest/bin/python" -m venv "$MOBULA_TEST_VENV"
    data_tools
    tests/run python
}

# Tasks and actors only, since several libraries of the other tests need a newer Python.
oldest_python() {
    has_micromamba oldest_python "Python 3.10" || return 0
    local -x MOBULA_TEST_VENV=$target/environments/oldest
    conda_install oldest python=3.10
    "$target/conda/oldest/bin/python" -m venv "$MOBULA_TEST_VENV"
    tests/run --only quick::
}

# All Python is linted, and the types of what is no test are checked, but for a few old scripts.
python_lints() {
    pip_install ruff==0.17.9 mypy==2.5.0
    "$target/venv/bin/ruff" check --no-cache --config python/pyproject.toml .
    "$target/venv/bin/ruff" format --no-cache --check python/mobula
    MYPYPATH=python "$target/venv/bin/mypy" --cache-dir "$target/mypy" --config-file python/pyproject.toml .
}

# Three nodes in network namespaces, cut apart silently once each way, and five that have to rejoin; SKIPPED
# without the right to it.
faults() {
    cargo build --locked --workspace --all-features --example faults
    example faults brief
    example faults rejoin --rounds 2
}

# State that survives killed processes. The exit codes say whether the results are exact.
survival() {
    local folder
    folder=$(mktemp -d)
    example carts --carts 3000 --json
    example fraud --full-stop --events 10000 --alerts "$folder/alerts" --json
    # Without an answer, the first run stops halfway.
    if example agents --journal "$folder/agents.db" --json </dev/null; then
        return 1
    fi
    example agents --journal "$folder/agents.db" --answer yes --json
    rm -r "$folder"
}

# A pipeline over generated images.
photos() {
    local folder
    folder=$(mktemp -d)
    example photos --out "$folder/photos" --json | grep '"rows":12,'
    rm -r "$folder"
}

# A query over generated tables.
reviews() {
    local folder
    folder=$(mktemp -d)
    cargo build --locked --workspace --all-features --example reviews
    example reviews --out "$folder/ratings" --json | grep '"rows":5,'
    rm -r "$folder"
}

# The dashboard in Chromium, `mobula up` against real sshds, and the files for Kubernetes and Prometheus.
# Each part says SKIPPED without its tools.
operating() {
    local fixture=$target/debug/operate_fixture
    pip_install kubernetes-validate playwright websockets
    features/operate/tests/ssh.sh "$fixture"
    PATH=$target/venv/bin:$PATH features/operate/tests/formats.sh "$fixture"
    "$target/venv/bin/python" features/operate/tests/browser.py "$fixture"
    "$target/venv/bin/python" tests/chat_room.py "$target"/debug/{mobula,examples/chat_room}
}

# The main job as a stream, with the wheel that the tests have installed.
fraud_stream() {
    PATH=$(realpath "$target/venv/bin"):$PATH python tests/fraud_stream.py "$target"/debug/{mobula,examples/fraud_stream}
}

# A search for parameters, and boosted trees.
python_tasks() {
    pip_install xgboost-cpu
    "$target/venv/bin/python" examples/training/search.py
    "$target/venv/bin/python" examples/training/boosted_trees.py
}

# A gang of PyTorch workers, one of which is killed, and the tests that need only PyTorch, with Debian's version 1.
python_training() {
    if ! /usr/bin/python3 -c 'import ensurepip, sklearn, torch'; then
        echo "SKIPPED: python_training needs Debian's PyTorch (apt install python3-torch python3-sklearn python3-venv)"
        return
    fi
    /usr/bin/python3 -m venv --clear --system-site-packages "$target/venv-torch"
    # The example runs no query, so it does without DataFusion. The newest pyarrow refuses Debian's numpy 1.
    "$target/venv-torch/bin/pip" install --quiet --disable-pip-version-check --no-deps cloudpickle 'pyarrow==21.*' \
        "$target"/test-wheel/*.whl
    "$target/venv-torch/bin/python" examples/training/fine_tune.py
    "$target/venv-torch/bin/python" tests/python/run_module.py python/tests/installed/test_tensors.py
    "$target/venv-torch/bin/python" tests/python/run_module.py python/tests/installed/test_training_torch.py
    "$target/venv-torch/bin/python" tests/python/run_module.py python/tests/installed/test_gpus.py
}

# All tests that need PyTorch, with its current version and those of its libraries. They download no model.
pytorch_libraries() {
    has_micromamba pytorch_libraries PyTorch || return 0
    environment_with_pytorch lightning accelerate lightning pandas pyarrow transformers
    local module
    for module in test_values installed/test_{gpus,tensors,training_torch,post_training}; do
        HF_HUB_DISABLE_TELEMETRY=1 HF_HUB_OFFLINE=1 \
            inside lightning python tests/python/run_module.py "python/tests/$module.py"
    done
}

# Projects that were written for Ray, in the versions of `docs/reference/ray.md`. Each is installed without Ray.
ray_small_programs() {
    environment python3 small pytest numpy pandas daft==0.7.26 'apache-hamilton==1.90.*' 'flwr==1.42.*' prefect
    inside small pip install --quiet --no-deps 'prefect-ray==0.6.*'
    ray_programs small run.py small tests/ray_programs
}

ray_xgboost() {
    environment python3 xgboost_ray pytest xgboost==2.0.3 'numpy==1.26.*' 'pandas==2.2.*' wrapt
    ray_project xgboost_ray 0.1.19
}

ray_modin() {
    # Newer versions of s3fs pin an older botocore than boto3 does, and pip would search for minutes.
    environment python3 modin pytest 'pandas==2.3.*' pyarrow scipy matplotlib psutil boto3 s3fs==0.4.2 requests \
        typing_extensions
    ray_project modin 0.37.1
}

ray_verl() {
    has_micromamba ray_verl PyTorch || return 0
    environment_with_pytorch verl pytest 'transformers==5.10.*' 'tensordict==0.10.*' torchdata pandas hydra-core \
        codetiming dill
    ray_project verl 0.9.1
}

ray_flaml() {
    environment python3 flaml pytest 'flaml==2.8.*' lightgbm xgboost-cpu scikit-learn pandas optuna
    ray_programs flaml run.py flaml tests/ray_programs
}

ray_tuning() {
    has_micromamba ray_tuning PyTorch || return 0
    environment_with_pytorch tuning pytest 'transformers==5.27.*' accelerate coreforecast fsspec optuna pandas \
        pytorch-lightning scipy tornado utilsforecast
    inside tuning pip install --quiet --no-deps 'neuralforecast==3.3.*'
    ray_programs tuning run.py tuning tests/ray_programs
}

ray_tests() {
    has_ray_source ray_tests || return 0
    environment python3 ray pytest pytest-timeout numpy psutil setproctitle
    ray_programs ray run.py ray "$RAY_SOURCE/python/ray/tests"
}

ray_data_tests() {
    has_ray_source ray_data_tests || return 0
    environment python3 ray_data pytest pytest-timeout pytest-lazy-fixtures fsspec pandas pillow pyarrow requests \
        typing_extensions
    ray_programs ray_data run.py ray_data "$RAY_SOURCE/python/ray/data/tests"
}

# The version of Ray is that of `benches/rivals`. Its joins need Polars.
ray_data_comparison() {
    environment python3 with_ray 'ray[data,train]==2.61.*' pillow polars
    local versions
    mapfile -t versions < <(inside with_ray pip freeze | grep -iE '^(numpy|pandas|pillow|pyarrow)==')
    environment python3 comparison "${versions[@]}"
    ray_programs comparison data_comparison/compare.py "$target/environments/with_ray/bin/python"
}

ray_large_data() {
    environment python3 large_data pytest duckdb pandas psutil pyarrow
    ray_programs large_data run.py large_data tests/ray_programs -s
}

ray_guides() {
    has_ray_source ray_guides && has_micromamba ray_guides PyTorch || return 0
    environment_with_pytorch guides bayesian-optimization fastapi hyperopt keras matplotlib optuna pandas requests \
        scikit-learn 'transformers<4.52' uvicorn
    HF_HUB_DISABLE_TELEMETRY=1 inside guides hf download t5-small
    HF_HUB_DISABLE_TELEMETRY=1 inside guides \
        hf download distilbert/distilbert-base-uncased-finetuned-sst-2-english --revision 714eb0f
    ray_programs guides guides.py "$RAY_SOURCE" --nodes 3
}

# Runs the tests in the wheel of a project, in the environment that has its name.
ray_project() {
    local folder
    inside "$1" pip install --quiet --no-deps "$1==$2"
    folder=$(inside "$1" python -c 'import sysconfig; print(sysconfig.get_path("purelib"))')
    ray_programs "$1" run.py "$1" "$folder"
}

# Runs a script of `tests/ray_programs` in an environment. The scripts cut themselves off from the network.
ray_programs() {
    if command -v ip >/dev/null && unshare --net --map-root-user true; then
        inside "$1" python "tests/ray_programs/$2" "${@:3}"
    else
        echo "SKIPPED: ray_programs::$1 needs namespaces (apt install iproute2, and permit unshare)"
    fi
}

has_ray_source() {
    [[ -n ${RAY_SOURCE-} ]] || ! echo "SKIPPED: $1 needs Ray's source (set RAY_SOURCE to a checkout of Ray 2.45)"
}

# One check of `.ci/cross`. conda-forge lacks the standard libraries of some targets, but has their source.
cross() {
    local version
    has_micromamba "cross::$1" "Rust's source" || return 0
    if [[ $1 == arm ]] && ! { command -v aarch64-linux-gnu-gcc && command -v qemu-aarch64; } >/dev/null; then
        echo "SKIPPED: cross::arm needs tools for Arm (apt install gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user)"
        return
    fi
    version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    conda_install rust "rust=$version" "rust-src=$version"
    python3 -m venv "$target/environments/zig"
    [[ $1 != apple ]] || inside zig pip install --quiet cargo-zigbuild
    PATH=$target/conda/rust/bin:$PATH CARGO_TARGET_DIR=$target/cross inside zig .ci/cross "$1"
}

# A real model server behind `mobula llm`, through three clients; SKIPPED without micromamba.
language_model() {
    has_micromamba language_model llama.cpp || return 0
    local gguf=$target/smol.gguf
    conda_install llama llama.cpp
    pip_install gguf huggingface_hub langchain-openai openai-agents
    if [[ ! -f $gguf ]] && ! HF_HUB_DISABLE_TELEMETRY=1 "$target/venv/bin/python" examples/llm/to_gguf.py "$gguf"; then
        echo "SKIPPED: language_model needs a model from Hugging Face"
        return
    fi
    PATH=$PATH:$target/conda/llama/bin MOBULA_TEST_GGUF=$gguf \
        "$target/venv/bin/python" tests/python/run_module.py python/tests/installed/test_llama.py
}

# Rollouts, a full stop and the autoscaler on a Kubernetes of one machine; SKIPPED where that cannot run.
kubernetes() {
    python3 tests/kubernetes/check.py "$target/debug/mobula" "$target/kubernetes"
}

has_micromamba() {
    command -v micromamba >/dev/null || ! echo "SKIPPED: $1 needs micromamba, to install $2"
}

# Installs packages of conda-forge into `conda/NAME` in the target folder, unless it has just those.
conda_install() {
    local prefix=$target/conda/$1
    if ! grep -qsxF "${*:2}" "$prefix/installed"; then
        rm -rf "$prefix"
        micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "${@:2}"
        echo "${*:2}" >"$prefix/installed"
    fi
}

# `environment PYTHON NAME PACKAGE...` creates a virtual environment with these packages, and with the wheel
# that `tests/run` has built. It does without DataFusion, since nothing in it runs a query.
environment() {
    "$1" -m venv --clear ${shares_packages:+--system-site-packages} "$target/environments/$2"
    inside "$2" pip install --quiet cloudpickle msgspec "${@:3}"
    inside "$2" pip install --quiet --no-deps "$target"/test-wheel/*.whl
}

# conda-forge builds PyTorch without CUDA, whereas PyPI's builds for Linux bring gigabytes of it.
environment_with_pytorch() {
    local prefix=$target/conda/pytorch
    conda_install pytorch python=3.11 pip pytorch-cpu torchvision
    # A wheel such as pyarrow's would load the system's C++ library first, which may be too old for this PyTorch.
    echo "import ctypes; ctypes.CDLL('$prefix/lib/libstdc++.so.6')" >"$prefix/lib/python3.11/site-packages/libstdcxx.pth"
    shares_packages=true environment "$prefix/bin/python" "$@"
}

# Runs a command as in a shell that has activated an environment.
inside() {
    PIP_DISABLE_PIP_VERSION_CHECK=1 PATH=$target/environments/$1/bin:$PATH "${@:2}"
}

# `tests/run` takes the same lock, since two pips must not change one environment.
pip_install() {
    local venv=${MOBULA_TEST_VENV:-$target/venv}
    flock "$venv" "$venv/bin/pip" install --quiet --disable-pip-version-check --no-compile "$@"
}

# The text value of a field of a JSON object on one line.
field() {
    sed -nE "s/.*\"$1\" *: *\"([^\"]*)\".*/\1/p" <<<"$2"
}
