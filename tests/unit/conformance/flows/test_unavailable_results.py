"""A result that was lost or truncated fails its readers with the cause, and a missing one gives a
warning.
"""

import pytest

from anvilmq_broker.domain.messages.jobs import ListJobLogs, RetryJob
from anvilmq_common.jobs import UNAVAILABLE
from tests.support import bundles
from tests.support.graphs import add_graph, step, store_template
from tests.support.rules import rule

pytestmark = pytest.mark.usefixtures("consistent_store")
CAUSE = "pod p was deleted"


def lose_result(store):
    store.settle_one(bundles.complete(store.start(), CAUSE.encode(), UNAVAILABLE))


def log(graph, path):
    return [(line.level, line.line) for line in graph.store.query(ListJobLogs(graph[path])).lines]


@rule("9.5")
@pytest.mark.parametrize(
    "reader",
    [
        {"data": "$(steps.a.result)"},
        {"data": "$(steps.a.result?.field)"},
        {"when": ("$(steps.a.result)", [True])},
        {"for_each": "$(steps.a.result)"},
    ],
)
@pytest.mark.parametrize(
    ("writer", "path"),
    [
        ({}, ""),
        ({"for_each": [1]}, " (in item 0)"),
        ({"template": "inner"}, " (in step 'field')"),
        ({"template": "inner", "for_each": [1]}, " (in step 'field') (in item 0)"),
    ],
)
def test_reader_fails_with_the_cause_through_loops_and_templates(store, writer, path, reader):
    store_template(store, "inner", step("field"))
    graph = add_graph(store, step("a", **writer), step("b", **reader))
    lose_result(store)
    assert [graph.states()[name] for name in ("a", "b", "")] == ["completed", "failed", "failed"]
    assert graph.job("b").finish_message.endswith(f", because {CAUSE}{path}")


@rule("9.5")
def test_intact_results_of_a_nested_template_stay_readable(store):
    store_template(store, "inner", step("damaged"), step("intact"))
    store_template(store, "outer", step("inner", template="inner"))
    graph = add_graph(
        store, step("a", template="outer"), step("b", data="$(steps.a.result.inner.intact)")
    )
    lose_result(store)
    graph.complete("intact", 7)
    assert graph.complete("b") == 7


@rule("9.3")
def test_flow_whose_result_would_contain_a_lost_part_of_a_template_has_the_cause(store):
    store_template(store, "inner", step("damaged"), step("intact"))
    graph = add_graph(store, step("a", template="inner"))
    lose_result(store)
    graph.complete("intact", 7)
    root = graph.job("")
    assert (root.result.decode(), root.result_content_type) == (
        f"{CAUSE} (in step 'damaged') (in step 'a')",
        UNAVAILABLE,
    )


@rule("9.5")
def test_items_of_a_loop_give_the_cause(store):
    graph = add_graph(store, step("a", for_each=[1]), step("b", data="$(steps.a.items)"))
    lose_result(store)
    assert (
        graph.job("b").finish_message
        == f"the result of item 0 of step 'a' is not available, because {CAUSE}"
    )


@rule("9.3")
def test_flow_completes_without_a_reader_and_its_result_has_the_cause(store):
    graph = add_graph(store, step("a"), step("b", "a"), step("c", "a"))
    lose_result(store)
    graph.complete("b", 1)
    lose_result(store)
    root = graph.job("")
    assert (graph.states()[""], root.result_content_type) == ("completed", UNAVAILABLE)
    assert root.result.decode() == f"{CAUSE} (in step 'c')"


@rule("9.3")
@pytest.mark.parametrize(
    ("result", "content_type"),
    [(b"\xff", "image/png"), (b'"%s"' % (b"x" * 200_000), "")],
    ids=[0, 1],
)
def test_flow_still_omits_a_loop_whose_results_do_not_form_an_array(store, result, content_type):
    graph = add_graph(store, step("a", for_each=[1, 2]))
    for _ in range(2):
        store.settle_one(bundles.complete(store.start(), result, content_type))
    assert graph.result() == {}


@rule("9.9")
def test_retry_from_the_step_replaces_its_result(store):
    graph = add_graph(store, step("a"), step("b", data="$(steps.a.result)"))
    lose_result(store)
    store.send(RetryJob(graph["a"], force=True))
    graph.complete("a", 7)
    assert graph.complete("b") == 7


@rule("9.4")
@pytest.mark.parametrize("when", [{"in_json": ["0"]}, {"not_in_json": ["0"]}])
def test_condition_on_a_step_without_a_result_warns_in_the_logs_of_the_step_and_the_flow(
    store, when
):
    store_template(
        store,
        "inner",
        step("count"),
        step("delete", when={"value_json": '"$(steps.count.result)"', **when}),
    )
    graph = add_graph(store, step("nested", template="inner"))
    graph.complete("count")
    warning = (
        "the condition of step 'delete' compared null, because step 'count' returned no result; "
        "a pod must write its result to /dev/termination-log, or set resultFrom to use its output"
    )
    assert log(graph, "") == log(graph, "nested/delete") == [("warning", warning)]


@rule("9.4")
@pytest.mark.parametrize(("result", "options"), [(b"", [0, None]), (b"null", [0]), (b"1", [0])])
def test_condition_that_expects_null_or_has_a_result_does_not_warn(store, result, options):
    graph = add_graph(store, step("count"), step("delete", when=("$(steps.count.result)", options)))
    store.settle_one(bundles.complete(store.start(), result))
    assert log(graph, "") == []


@rule("9.4")
@pytest.mark.parametrize(("first", "warnings"), [("1", 1), ("null", 0)])
def test_list_of_conditions_warns_unless_one_of_them_expects_null(store, first, warnings):
    parts = [
        {"value_json": '"$(steps.count.result)"', "not_in_json": [option]}
        for option in (first, "0")
    ]
    graph = add_graph(store, step("count"), step("delete", when={"all": parts}))
    graph.complete("count")
    assert len(log(graph, "")) == warnings


LARGE = "x" * (150 << 10)
TOO_LARGE = "is incomplete, because the result of step 'second' does not fit"


def run_with_two_large_results(store, writer, reference):
    store_template(store, "inner", step("first"), step("second"))
    store_template(store, "middle", step("nested", template="inner"))
    graph = add_graph(store, step("a", **writer), step("b", data=reference))
    for name in ("first", "second"):
        graph.complete(name, {"n": 1, "text": LARGE})
    return graph


WRITERS = [
    ({"template": "inner"}, ""),
    ({"template": "middle"}, ".nested"),
    ({"template": "inner", "for_each": [1]}, ".0"),
]


@rule("9.3")
@pytest.mark.parametrize("form", ["result", "result{}", "result{}.second", "result?{}.second.n"])
@pytest.mark.parametrize(("writer", "path"), WRITERS)
def test_reading_a_result_that_a_template_omitted_fails_with_the_cause(store, writer, path, form):
    graph = run_with_two_large_results(store, writer, f"$(steps.a.{form.format(path)})")
    assert graph.states()["b"] == "failed"
    assert TOO_LARGE in graph.job("b").finish_message


@rule("9.3")
@pytest.mark.parametrize(("writer", "path"), WRITERS)
def test_the_other_results_of_that_template_can_be_read(store, writer, path):
    graph = run_with_two_large_results(
        store, writer, [f"$(steps.a.result?{path}.{name}.n)" for name in ("first", "x")]
    )
    assert graph.complete("b") == [1, None]


@rule("9.3")
def test_items_of_a_loop_with_an_omitted_result_give_the_cause(store):
    graph = run_with_two_large_results(store, WRITERS[2][0], "$(steps.a.items)")
    assert graph.job("b").finish_message.startswith(f"the result of item 0 of step 'a' {TOO_LARGE}")


@rule("9.3")
def test_reading_a_template_that_ends_with_an_oversized_loop_fails_with_the_cause(store):
    store_template(store, "inner", step("each", for_each=[1, 2]))
    graph = add_graph(store, step("a", template="inner"), step("b", data="$(steps.a.result?.each)"))
    for _ in range(2):
        graph.complete("each", LARGE)
    assert (
        "step 'each' is not available, because the results of its items total"
        in graph.job("b").finish_message
    )


@rule("9.3")
def test_result_of_a_template_that_ends_with_binary_data_can_be_passed_on(store):
    store_template(store, "inner", step("draw"))
    graph = add_graph(store, step("a", template="inner"), step("b", data="$(steps.a.result)"))
    store.settle_one(bundles.complete(store.start(), b"\xff", "image/png"))
    assert graph.complete("b") == {}
