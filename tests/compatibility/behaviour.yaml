# These files in tests/unit/sdk construct private classes, so they are not programs that a user could have written.
private tests:
  - cli
  - test_admin.py
  - workers/test_celery_soft_limits.py
  - test_channel.py
  - test_clock.py
  - test_execution.py
  - test_handlers.py
  - test_iothread.py
  - test_leases.py
  - test_reference.py
  - test_retry.py
  - test_runner.py
  - test_session.py
  - test_settings.py
  - test_values.py
  - test_waiters.py
  - test_worker_frames.py
  - test_worker_pools.py
  - test_worker_probes.py

# These tests list everything that a release has, so any addition fails them. test_interfaces.py detects removals.
inventories:
  - test_every_field_of_a_job_has_its_option
  - test_every_supported_protobuf_field_has_an_option
  - test_exports_match_the_expected_list
  - test_mypy_rejects_invalid_usage
  - test_the_public_names_are_these
  - test_version_matches_the_project_metadata
  - test_what_users_get_wrong_is_found

# Replacements that let the other tests and their helpers find private code that has moved.
private names:
  anvilmq._attempts: anvilmq._jobs.attempts
  anvilmq._backlog: anvilmq._producer.backlog
  anvilmq._client: anvilmq._producer.client
  anvilmq._clock: anvilmq._transport.clock
  anvilmq._dispatcher: anvilmq._worker.dispatcher
  anvilmq._iothread: anvilmq._transport.iothread
  anvilmq._jobs import branches: anvilmq._durable import branches
  anvilmq._settings: anvilmq._transport.settings
  anvilmq._stubs: anvilmq._jobs.stubs
  anvilmq.cli.input import flow_files: anvilmq_cli.flows import flow_files
  MOST_RUNS: MAX_RUNS
  PATIENCE_S: REAL_WAIT_S
  def wait_back: def wait_reachable
  # With a shorter wait, one test fails on a busy machine.
  '"REAL_WAIT_S", 0.01': '"REAL_WAIT_S", 1'
  chance=lambda: rng=lambda
  from anvilmq._flow_calls import: "#"
  testing._EngineClock: testing.EngineClock
  anvilmq_operator.pools import Handler, HandlerOwner, Pool: anvilmq.pods.handlers import Handler, HandlerOwner, Pool
  anvilmq_operator.render import attempt: anvilmq.pods import attempt
  attempt._substituted(one, payload)["value"]: attempt.substitution._substitute(one["value"], payload, {}, "")
  flow_files.pod_warnings: flow_files.warnings

releases: [0c682d2, 88a466e, b93a2b5, a7a97acc, 0bd1a236, 63bc88ad, 69ed2db9, 3b696691, 1c729800, a6e2566c]

differences:
  - reason: An asyncio timeout around a durable wait now logs a warning, so a job that failed for it continues, as in 0.2.
    releases: [a7a97acc]
    tests: [test_real_timer_around_a_wait_fails_the_job_and_names_the_call]

  - reason: A result can now be as large as a payload, so a job that failed for its size completes.
    releases: [0c682d2, 88a466e, b93a2b5, a7a97acc]
    tests:
      - test_oversized_result_fails_the_job_and_is_logged
      - test_a_result_that_the_broker_refuses_fails_its_job_with_a_line_in_the_log

  - reason: A bulk retry no longer repeats a call whose failure its caller has handled. A retry by ID still does.
    releases: [a7a97acc]
    tests: [test_caught_failure_of_a_call_stays_after_the_child_is_retried]

  - reason: Since 0.3, a step returns the real type of uuid4, now and to_thread. One value cannot have both released forms.
    releases: [b93a2b5]
    tests: [test_step_without_an_annotation_returns_json_data]

  - reason: Since 0.3, a step uses all of its tries before the handler catches its error, so the test clock must advance.
    releases: [b93a2b5]
    tests: [test_step_that_raised_can_be_tried_again_under_the_same_name]

  - reason: Since 0.3, the importer puts each pod in its JobScheduler. `--pool` writes the earlier form.
    releases: [b93a2b5]
    tests: ["test_each_guide_works_as_written[migrate-cronjobs.md]"]

  - reason: The table of a flow now names a loop's items and counts their outcomes.
    releases: [b93a2b5]
    tests: ["test_each_tutorial_works_as_written[graphs.md]"]

  - reason: Since 0.3, a handler can omit the job and the payload, so fewer signatures are rejected.
    releases: [0c682d2, 88a466e, b93a2b5]
    tests: [test_invalid_handler_signature_is_rejected, test_a_function_that_takes_something_else_is_no_handler]

  - reason: Since 0.3, a job can have 2,500 checkpoints instead of 1,000.
    releases: [b93a2b5]
    tests: ["test_misuse_fails_the_job_without_a_retry[too_many_steps-1001 checkpoints, but the limit is 1000]"]

  - reason: The remedy in a message now recommends result fields instead of the last line of the log.
    releases: [63bc88ad]
    tests: [test_a_number_for_a_string_parameter_gets_a_remedy]

  - reason: A message was reworded in 88a466e.
    releases: [0c682d2]
    tests: ["test_each_tutorial_works_as_written[flows.md]"]

  - reason: A message was reworded.
    releases: [0c682d2, 88a466e]
    tests:
      - test_waiting_for_a_delayed_job_suggests_advance
      - test_the_schedules_of_the_how_to_run_as_it_says
      - test_each_item_has_its_answer
      - test_a_missing_token_is_told_with_the_settings_that_give_one
      - test_an_add_that_found_no_broker_ends_not_sent_at_its_timeout
      - test_a_handler_that_returns_while_its_children_go_on_fails_for_good_and_is_told_the_remedy
      - test_a_job_that_nobody_knows_is_handed_back_for_five_seconds_and_told_once
      - test_the_line_of_a_failure_says_when_the_job_is_not_tried_again
      - test_a_worker_of_which_some_queues_hold_no_job_starts_and_warns

  - reason: The test uses internal code that has changed, or scripts the exact requests that the SDK sent.
    releases: [0c682d2, 88a466e]
    tests:
      - test_a_codec_sees_the_encoded_bytes_both_ways
      - test_a_tree_goes_out_with_keys_policies_and_the_options_of_each_job
      - test_a_policy_that_is_none_is_refused_with_those_there_are
      - test_a_lane_is_used_again_and_bulks_at_one_time_have_their_own
      - test_a_definition_that_is_gone_already_is_no_error
      - test_a_worker_whose_queues_hold_no_job_of_the_app_is_refused_before_it_connects
      - test_request_includes_keys_policies_and_options
      - test_unknown_failure_policy_lists_valid_values
      - test_unschedule_returns_whether_the_scheduler_existed

  - reason: >-
      Since 0.8, a worker replaces a stream that stays silent, after a random delay. The test's scripted broker is silent for
      20 seconds and then responds once, so the test hangs if the worker is between two streams.
    releases: [0c682d2]
    can pass: true
    tests:
      - test_near_the_end_of_the_grace_handlers_are_cancelled_and_their_jobs_handed_back[25s-20]
      - test_a_handler_that_does_not_end_is_left_behind_and_its_job_handed_back

  - reason: >-
      Since 0.10, a stopping worker uses its grace period to report its results. The test passes, but its scripted broker never
      confirms them, and its teardown times out because it advances the clock by only 10 of those 25 seconds.
    releases: [0c682d2]
    can pass: true
    tests: [test_a_job_delivered_after_the_drain_began_is_handed_back]

  - reason: The test calls the internal checks and volumes of local runs, whose arguments have changed.
    releases: [3b696691]
    tests:
      - test_each_step_has_a_handler_its_secrets_and_a_real_image
      - test_overlong_sub_path_in_a_host_volume_fails_the_attempt
      - test_sub_path_in_a_missing_host_volume_fails_the_attempt
      - test_lost_engine_connection_is_not_blamed_on_the_sub_path

  - reason: A warning no longer suggests ANVILMQ_JOB_TICK_AT, which is in UTC and can give another date. Pods still get that variable.
    releases: [a6e2566c]
    tests: [test_scheduled_time_in_the_pod_of_a_scheduler]

  - reason: The test calls the CLI's internal check of a scheduler, which now also takes the time.
    releases: [a6e2566c]
    tests:
      - test_field_that_is_indented_too_little_is_refused_unless_it_is_valid_there
      - 'test_other_spelling_of_a_reference_is_reported[\\$\\(run\\.date\\)-$(run.day)]'
      - 'test_other_spelling_of_a_reference_is_reported[\\$\\(run\\.date\\)-{{workflow.scheduledTime}}]'
      - 'test_other_spelling_of_a_reference_is_reported[\\$\\(data\\.(\\w+)\\)-$(payload.\\1)]'

  - reason: Since 0.10, `schedules` is a field of a JobScheduler, and no longer only one of another tool.
    releases: [a6e2566c]
    tests: ["test_field_of_another_tool_is_answered_with_ours[schedule-schedules]"]
