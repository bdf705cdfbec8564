"""Files enter a workspace without their links being followed, and an export stays in its
directory.
"""

import io
import os
import stat
import tarfile

import pytest

from anvilmq_local import exporting, fixtures


def extract(directory, *members):
    """Extract members, each of which is a name, a type, and the content or the target of a link."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as writer:
        for name, kind, text in members:
            member = tarfile.TarInfo(f"files/{name}")
            member.type = kind
            member.mode = 0o4755
            if kind == tarfile.REGTYPE:
                member.size = len(text)
            else:
                member.linkname = text
            writer.addfile(member, io.BytesIO(text.encode()))
    buffer.seek(0)
    with tarfile.open(fileobj=buffer, mode="r|") as archive:
        return exporting.extract(archive, directory)


@pytest.fixture
def out(tmp_path):
    """Return an empty directory, and check afterwards that the one beside it is unchanged."""
    (tmp_path / "private").mkdir()
    (tmp_path / "private/key").write_text("mine")
    (tmp_path / "out").mkdir()
    yield tmp_path / "out"
    assert sorted(path.name for path in tmp_path.iterdir()) == ["out", "private"]
    assert {path.name: path.read_text() for path in (tmp_path / "private").iterdir()} == {
        "key": "mine"
    }


def test_files_directories_and_downward_links_are_exported(out):
    export = extract(
        out,
        ("empty", tarfile.DIRTYPE, ""),
        ("v2/rows", tarfile.REGTYPE, "7"),
        ("copy", tarfile.LNKTYPE, "files/v2/rows"),
        ("latest", tarfile.SYMTYPE, "v2"),
        ("absolute", tarfile.SYMTYPE, "/etc"),
        ("upward", tarfile.SYMTYPE, "v2/../.."),
        ("pipe", tarfile.FIFOTYPE, ""),
    )
    assert export == (2, ["absolute", "upward", "pipe"])
    assert sorted(path.name for path in out.iterdir()) == ["copy", "empty", "latest", "v2"]
    assert (out / "latest/rows").read_text() == "7"
    assert (out / "copy").read_text() == "7"
    assert not (out / "copy").stat().st_mode & stat.S_ISUID


def test_existing_links_to_files_are_replaced_and_not_written_through(out):
    (out / "soft").symlink_to("../private/key")
    (out / "hard").hardlink_to(out.parent / "private/key")
    extract(out, ("soft", tarfile.REGTYPE, "new"), ("hard", tarfile.REGTYPE, "new"))
    assert [(out / name).read_text() for name in ("soft", "hard")] == ["new", "new"]


@pytest.mark.parametrize(
    "member",
    [
        ("link/key", tarfile.REGTYPE, "stolen"),
        ("link", tarfile.DIRTYPE, ""),
        ("../../private/key", tarfile.REGTYPE, "stolen"),
        ("copy", tarfile.LNKTYPE, "files/link/key"),
        ("copy", tarfile.LNKTYPE, "files/../private/key"),
    ],
)
def test_path_through_a_link_or_a_parent_is_refused(out, member):
    (out / "link").symlink_to("../private")
    with pytest.raises(exporting.ExportError):
        extract(out, member)
    assert [path.name for path in out.iterdir()] == ["link"]


def test_scan_lists_a_link_without_following_it(out):
    (out / "link").symlink_to("../private")
    assert [(fixture.name, stat.S_ISLNK(fixture.mode)) for fixture in fixtures.scan(out)] == [
        ("link", True)
    ]


def test_scan_refuses_what_cannot_be_copied(out):
    with pytest.raises(ValueError, match="absent cannot be read"):
        fixtures.scan(out / "absent")
    os.mkfifo(out / "pipe")
    with pytest.raises(ValueError, match="pipe is not a file, a directory or a link"):
        fixtures.scan(out)
    with (out / "large").open("wb") as file:
        file.truncate(fixtures.MAX_BYTES + 1)
    with pytest.raises(ValueError, match="has more than 1 GiB or 100,000 files"):
        fixtures.scan(out)
