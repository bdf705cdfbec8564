"""No modules import each other in a cycle, including through type-only and deferred imports."""

from graphlib import TopologicalSorter

import grimp

from tests.unit.repository.tree import PACKAGES


def test_import_graph_has_no_cycles():
    graph = grimp.build_graph(*PACKAGES, cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    # Sorting raises CycleError, which lists the modules in the cycle.
    assert set(TopologicalSorter(imports).static_order()) == graph.modules
