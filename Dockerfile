# Python with the package `mobula`, for `mobula manifest NAME IMAGE -- node`.
# Drivers need the same minor version of Python: choose it with `--build-arg PYTHON=3.11`.
ARG PYTHON=3.12
# The base images, for a mirror or for one with CUDA. The last two need `pip` and `python3` of the same version, and the
# last needs `apt-get` and a C library that is at least as new as that of the one before.
ARG RUST_IMAGE=docker.io/library/rust:1.100-bookworm
ARG BUILD_IMAGE=docker.io/library/python:${PYTHON}-bookworm
ARG BASE_IMAGE=docker.io/library/python:${PYTHON}-slim-bookworm

FROM ${RUST_IMAGE} AS rust

FROM ${BUILD_IMAGE} AS wheel
COPY --from=rust /usr/local/cargo /usr/local/cargo
COPY --from=rust /usr/local/rustup /usr/local/rustup
ENV CARGO_HOME=/usr/local/cargo RUSTUP_HOME=/usr/local/rustup PATH=/usr/local/cargo/bin:$PATH
COPY . /mobula
# All features by default; `--build-arg MOBULA_FEATURES=tasks,serve` compiles only those.
ARG MOBULA_FEATURES=
RUN pip wheel --no-deps --wheel-dir /wheels /mobula/python

FROM ${BASE_IMAGE}
# The program is linked with Debian's OpenSSL.
RUN apt-get update && apt-get install -y --no-install-recommends libssl3 && rm -r /var/lib/apt/lists
RUN --mount=from=wheel,source=/wheels,target=/wheels pip install --no-cache-dir /wheels/*.whl pyarrow
# GKE mounts the GPU driver here.
ENV LD_LIBRARY_PATH=${LD_LIBRARY_PATH:+$LD_LIBRARY_PATH:}/usr/local/nvidia/lib64 PATH=$PATH:/usr/local/nvidia/bin
# The manifest runs its pods as this user, whose home holds the environments.
RUN useradd --create-home --home-dir /app --uid 65532 mobula
USER 65532
WORKDIR /app
ENTRYPOINT ["mobula"]
CMD ["node"]
