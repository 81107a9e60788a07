# An image that runs `aioraft serve`. In the repository: docker build -f examples/compose/Dockerfile -t aioraft-serve .
FROM python:3.13-slim-trixie AS build
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev
# Debian's Rust is too old.
COPY --from=rust:1.100-slim-trixie /usr/local/cargo /usr/local/cargo
COPY --from=rust:1.100-slim-trixie /usr/local/rustup /usr/local/rustup
ENV CARGO_HOME=/usr/local/cargo RUSTUP_HOME=/usr/local/rustup PATH=/usr/local/cargo/bin:$PATH
COPY . /aioraft
RUN pip wheel --no-deps --wheel-dir /wheels /aioraft

FROM python:3.13-slim-trixie
COPY --from=build /wheels /wheels
RUN pip install --no-cache-dir "$(ls /wheels/*.whl)[cli]" && install --directory --owner 10001 --group 10001 /data
USER 10001:10001
# A new volume gets the owner of this directory.
VOLUME /data
ENTRYPOINT ["aioraft", "serve", "--config", "/etc/aioraft/node.toml"]
