"""Warns where `allowedNames.images` seems to limit the tag or digest of an image, but does not."""

import re
from collections.abc import Iterator, Sequence
from typing import Final

from anvilmq_manifests import allowed_names, pod_defaults, pod_references, specs

_OPEN_TAG: Final = re.compile(r".*/[^/:@]+:(?!\*+$)[^/@]*\*[0-9a-f]*")
"""Matches an entry that limits the tag, but whose last wildcard can also match `@` and a digest."""
_REAL_LIMIT: Final = (
    "make the whole image a reference, and list each tag or digest without a wildcard"
)


def warnings(spec: specs.TemplateSpec) -> Iterator[str]:
    """Warn wherever a run can choose an image version that `allowedNames.images` seems to forbid.

    There are two cases:

    - In an image such as `app:$(params.tag)`, only the tag or digest is a reference. The runner
      does not check such an image against the list, so a run can choose any version.
    - In an image such as `$(params.image)`, the repository is a reference too. The runner checks
      the list, but an entry such as `app:v1.*` also matches `app:v1.0@` followed by any digest.
    """
    entries = spec.allowed_names.get("images")
    if not entries:
        return
    list_is_enforced = False
    for field, image in _images_with_references(spec):
        fixed_repository_match = pod_references.TAGGED_IMAGE.fullmatch(image)
        if fixed_repository_match is None:
            list_is_enforced = True
            continue
        repository, _tag_or_digest = fixed_repository_match.groups()
        if not _allows_every_version(repository, entries):
            yield (
                f"{field}: allowedNames.images does not apply to a reference in only the tag "
                f"or digest, so a run can choose any version of {repository}; "
                f"to limit the version, {_REAL_LIMIT}"
            )
    if list_is_enforced:
        yield from _open_tags(entries)


def _images_with_references(spec: specs.TemplateSpec) -> Iterator[tuple[str, str]]:
    """Yield the path and text of each step's images that have a reference, like `$(params.tag)`."""
    for field, step in spec.steps_by_field.items():
        if step.job is None or step.job.pod is None:
            continue
        pod = pod_defaults.merge(step.job.pod, spec.pod_defaults)
        for string in pod_references.strings_in(pod, spec.allowed_names):
            is_image = allowed_names.list_for(string.path) == "images"
            if is_image and string.references:
                yield f"{field}.job.pod{string.field}", string.text


def _open_tags(entries: Sequence[str]) -> Iterator[str]:
    """Warn of each entry such as `example.com/app:v1.*`, whose wildcard also matches a digest."""
    for index, entry in enumerate(entries):
        if _OPEN_TAG.fullmatch(entry):
            yield (
                f"allowedNames.images[{index}]: {entry} also matches a tag that is followed by any digest, and the "
                "digest decides what runs; to limit the version, list each tag or digest without a wildcard"
            )


def _allows_every_version(repository: str, entries: Sequence[str]) -> bool:
    """Return whether an entry allows any tag of a repository, as `example.com/app:*` does."""
    # Test the made-up tag "?". No real tag contains that character, so an entry matches it only if
    # the entry's whole tag is a wildcard.
    return allowed_names.is_listed(f"{repository}:?", entries)
