"""Environment variables: their names, and values that no shell has read."""

import pytest

from aioraft._cli._server._settings import example, read_settings
from aioraft._cluster._settings import parse_environment


@pytest.mark.parametrize("token", ["${TOKEN}", '"${TOKEN:-}"', "$TOKEN", "$(cat token)"])
def test_a_token_that_was_not_substituted_draws_a_warning(token):
    with pytest.warns(UserWarning, match="guessed") as caught:
        assert read_settings(example(), id=1, environment={"AIORAFT_SERVE_HTTP_TOKEN": token}).http.token == token
    assert token not in str(caught[0].message)


def test_a_comment_behind_a_name_draws_a_warning_and_renames_no_node():
    with pytest.warns(UserWarning, match="comment"):
        assert parse_environment({"AIORAFT_SERVE_NODE_NAME": "a # first"}) == {"node": {"name": "a # first"}}
    assert parse_environment({"AIORAFT_SERVE_NODE_NAME": "a#1"}) == {"node": {"name": "a#1"}}
