"""The options with which `anvilmq try` and `anvilmq dev` replace the parts of a cluster."""

from typing import Annotated, Literal, TypedDict

from anvilmq_cli.input.options import option


class LocalFlags(TypedDict):
    stub: Annotated[
        list[str] | None,
        option(
            "--stub STEP=JSON",
            "Let a step return this result instead of running. STEP is a path or a pattern, such as load or '*'. "
            "Can be repeated.",
        ),
    ]
    fail: Annotated[
        list[str] | None,
        option("--fail STEP", "Let a step fail instead of running. Can be repeated."),
    ]
    no_retry: Annotated[bool, option("--no-retry", "Give each step one attempt.")]
    image: Annotated[
        list[str] | None,
        option(
            "--image OLD=NEW",
            "Use another image. If OLD has no tag, it matches every tag. Can be repeated.",
        ),
    ]
    pull: Annotated[
        Literal["always", "missing", "never"] | None,
        option(
            "--pull WHEN",
            "When to pull images: always, missing or never. Defaults to each imagePullPolicy.",
        ),
    ]
    platform: Annotated[
        str | None,
        option(
            "--platform OS/ARCH",
            "Platform of the images, such as linux/amd64. Defaults to DOCKER_DEFAULT_PLATFORM.",
        ),
    ]
    ignore_field: Annotated[
        list[str] | None,
        option(
            "--ignore-field NAME",
            "Run pods without a field that local runs do not support. Can be repeated.",
        ),
    ]
    volume: Annotated[
        list[str] | None,
        option(
            "--volume NAME=DIR",
            "Use a directory for the claim or host path in the pod's volume NAME. Can be repeated.",
        ),
    ]
    network: Annotated[
        str | None,
        option(
            "--network NAME", "Attach the containers to this network of the engine, or to none."
        ),
    ]
    engine: Annotated[
        str | None,
        option(
            "--engine ADDRESS",
            "Address of the container engine. Defaults to the local engine that `docker` uses, or else to Podman.",
        ),
    ]
    show_pods: Annotated[
        bool, option("--show-pods", "Print each pod before it runs, without the values of Secrets.")
    ]
    parallel: Annotated[
        int | None,
        option(
            "--parallel N",
            "Run at most this many pods and requests at once. Defaults to 100.",
            min=1,
            max=1_000,
        ),
    ]
