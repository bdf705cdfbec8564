"""The manifests of the release recipes run their own version of the migration."""

import pytest
import yaml

from tests.e2e.kubernetes import shop

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]


def test_run_that_is_applied_before_its_template_runs_the_new_version(kubectl, tmp_path):
    database = shop.Database(kubectl)
    for version in ("1.14.0", "1.15.0"):
        database.copy_recipe("manifests", tmp_path, version)
        template, run = yaml.safe_load_all((tmp_path / "migration/migrate.yaml").read_text())
        if version == "1.15.0":
            kubectl.apply(run)
            kubectl.wait_for_reason("flowrun/migrate-1.15.0", "TemplateNotReady", type="Succeeded")
            assert (
                "which has version 1.14.0"
                in kubectl.condition("flowrun/migrate-1.15.0", "Succeeded")["message"]
            )
        kubectl.apply(template)
        kubectl.wait("--for=condition=Ready", "flowtemplate/migrate")
    kubectl.wait("--for=condition=Succeeded", "flowrun/migrate-1.15.0")
    assert database.history() == shop.migration("1.15.0")
