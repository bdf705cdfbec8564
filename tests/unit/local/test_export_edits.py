"""An export and a resumed run respect the changes that the user has made to the local files."""

import io
import os
import shutil
import stat
import tarfile

import msgspec
import pytest

from anvilmq_local import exporting, fixtures
from anvilmq_local.file_history import FileHistory


class Project:
    """A directory that has been copied into a workspace."""

    def __init__(self, directory):
        self.directory = directory
        self.history = FileHistory()
        self.conflicts = {}

    def copy_in(self):
        self.history.record_copy(self.directory, fixtures.scan(self.directory))

    def export(self, files, *, to=None, mode=0o644, hard_links=()):
        """Export a workspace with these files. The content None stands for a directory."""
        buffer = io.BytesIO()
        with tarfile.open(fileobj=buffer, mode="w") as writer:
            for name, text in files.items():
                member = tarfile.TarInfo(f"files/{name}")
                member.type = tarfile.DIRTYPE if text is None else tarfile.REGTYPE
                member.mode = mode
                member.size = len(text or "")
                writer.addfile(member, io.BytesIO((text or "").encode()))
            for name, target in hard_links:
                member = tarfile.TarInfo(f"files/{name}")
                member.type = tarfile.LNKTYPE
                member.linkname = f"files/{target}"
                writer.addfile(member)
        buffer.seek(0)
        # A later command reads the history from the saved run.
        self.history = msgspec.json.decode(msgspec.json.encode(self.history), type=FileHistory)
        with tarfile.open(fileobj=buffer, mode="r|") as archive:
            directory = to or self.directory
            return exporting.extract(archive, directory, self.history, self.conflicts.__setitem__)

    def files(self):
        paths = [path for path in self.directory.rglob("*") if path.is_file()]
        return {str(path.relative_to(self.directory)): path.read_text() for path in paths}


@pytest.fixture
def project(tmp_path):
    directory = tmp_path.resolve() / "project"
    directory.mkdir()
    (directory / "notes").write_text("old")
    (directory / "notes").chmod(0o600)
    project = Project(directory)
    project.copy_in()
    return project


@pytest.fixture
def notes(project):
    return project.directory / "notes"


@pytest.mark.parametrize("mode", [0o644, 0o664])
def test_untouched_file_is_left_alone(project, notes, mode):
    before = notes.stat()
    assert project.export({"notes": "old", "report": "new"}, mode=mode).files == 1
    after = notes.stat()
    assert (after.st_ino, after.st_mtime_ns, after.st_mode) == (
        before.st_ino,
        before.st_mtime_ns,
        before.st_mode,
    )


def test_edit_of_the_user_is_kept(project, notes):
    notes.write_text("mine")
    project.export({"notes": "old"})
    assert (project.files(), project.conflicts) == ({"notes": "mine"}, {})


def test_edit_is_kept_by_a_run_that_an_earlier_release_saved(project, notes):
    project.history = FileHistory(fixtures=project.history.fixtures)
    notes.write_text("mine")
    project.export({"notes": "old"})
    assert project.files() == {"notes": "mine"}


def test_both_versions_are_kept_if_a_step_changed_the_file_too(project, notes):
    notes.write_text("mine")
    for text in ("first", "first", "second"):
        project.export({"notes": text})
    assert project.files() == {
        "notes": "mine",
        "notes.from-run": "first",
        "notes.from-run-2": "second",
    }
    assert project.conflicts == {"notes": "notes.from-run-2"}


def test_file_that_the_user_created_during_the_run_is_kept(project):
    (project.directory / "new").write_text("mine")
    project.export({"new": "from a step"})
    assert project.files() == {"notes": "old", "new": "mine", "new.from-run": "from a step"}
    assert project.conflicts == {"new": "new.from-run"}


def test_same_change_on_both_sides_is_no_conflict(project, notes):
    notes.write_text("same")
    project.export({"notes": "same"})
    assert (project.files(), project.conflicts) == ({"notes": "same"}, {})


def test_file_that_only_a_step_changed_is_replaced_and_keeps_its_mode(project, notes):
    for text in ("first", "second"):
        project.export({"notes": text})
        assert (project.files(), stat.S_IMODE(notes.stat().st_mode)) == ({"notes": text}, 0o600)


def test_mode_that_a_step_changed_is_exported(project, notes):
    project.export({"notes": "old"}, mode=0o700)
    assert stat.S_IMODE(notes.stat().st_mode) == 0o700


def test_edit_of_an_exported_file_is_kept(project):
    project.export({"report": "built"})
    (project.directory / "report").write_text("mine")
    project.export({"report": "built"})
    assert project.files()["report"] == "mine"


def test_deleted_input_comes_back_only_if_a_step_changed_it(project, notes):
    (project.directory / "in").mkdir()
    (project.directory / "in/rows").write_text("1")
    project.copy_in()
    shutil.rmtree(project.directory / "in")
    notes.unlink()
    project.export({"in": None, "in/rows": "1", "notes": "new"})
    assert [path.name for path in project.directory.iterdir()] == ["notes"]


def test_another_directory_gets_every_file_each_time(project, notes, tmp_path):
    notes.write_text("mine")
    for _ in range(2):
        (tmp_path / "out").mkdir()
        project.export({"notes": "old"}, to=tmp_path / "out")
        assert (tmp_path / "out/notes").read_text() == "old"
        shutil.rmtree(tmp_path / "out")


def test_hard_link_gets_the_content_of_the_workspace_and_not_the_edit(project, notes):
    notes.write_text("mine")
    project.export({"notes": "old", "other": "text"}, hard_links=[("copy", "notes")])
    assert project.files() == {"notes": "mine", "other": "text", "copy": "old"}


def test_exported_files_do_not_count_as_changed_inputs(project):
    project.export({"notes": "new", "report": "built"})
    assert project.history.changed(fixtures.scan(project.directory)) == []


def test_edit_that_is_copied_in_again_can_be_changed_by_a_step(project, notes):
    project.export({"notes": "first"})
    notes.write_text("mine")
    project.copy_in()
    project.export({"notes": "mine, and more"})
    assert project.files() == {"notes": "mine, and more"}


def test_renamed_input_is_deleted_only_for_the_same_directory(project, notes, tmp_path):
    notes.rename(project.directory / os.fsdecode(b"caf\xe9"))
    current = fixtures.scan(project.directory)
    assert project.history.deleted(project.directory, current) == {"notes": False}
    assert project.history.deleted(tmp_path, current) == {}
    project.copy_in()
    assert project.history.deleted(project.directory, []) == {os.fsdecode(b"caf\xe9"): False}
