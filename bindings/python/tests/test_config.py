"""Creating, reading, changing and validating a Config."""

from __future__ import annotations

import gc
import pickle

import pytest

import oarlock


def test_a_generated_config_is_unchanged_after_write_and_load(tmp_path):
    config = oarlock.Config.generate(3, tmp_path / "data", 7101)
    assert config.members == [1, 2, 3]
    assert config["member.2.address"] == "127.0.0.1:7102"
    config.write(tmp_path / "cluster.toml")
    assert oarlock.Config.load(tmp_path / "cluster.toml").dump() == config.dump()
    with pytest.raises(oarlock.Exists):
        config.write(tmp_path / "cluster.toml")


def test_keys_round_trip_and_an_unknown_key_gets_a_suggestion():
    config = oarlock.Config()
    config["timing.heartbeat_interval"] = "50ms"
    config["cluster.insecure"] = True
    config["limits.sessions_max"] = 12
    assert (config["timing.heartbeat_interval"], config["cluster.insecure"], config["limits.sessions_max"]) == ("50ms", "true", "12")
    with pytest.raises(oarlock.ConfigError, match="heartbeat_interval"):
        config["timing.heartbeat_intervall"] = "50ms"
    with pytest.raises(oarlock.ConfigError, match="heartbeat_interval"):
        config["timing.heartbeat_intervall"]


def test_parse_reports_every_mistake():
    with pytest.raises(oarlock.ConfigError) as caught:
        oarlock.Config.parse("[timing]\nelection_timeout_min = 'soon'\nheartbeat = '1s'\n", "here.toml")
    assert "here.toml" in str(caught.value) and "soon" in str(caught.value) and "heartbeat" in str(caught.value)


def test_validate_finds_conflicting_settings():
    config = oarlock.Config.generate(1, "data", 7101)
    config.validate()
    config["timing.heartbeat_interval"] = "10s"
    with pytest.raises(oarlock.ConfigError, match="heartbeat_interval"):
        config.validate()


def test_loading_a_missing_file_raises_not_found(tmp_path):
    with pytest.raises(oarlock.NotFound, match=r"none\.toml"):
        oarlock.Config.load(tmp_path / "none.toml")


def test_an_invalid_port_or_path_raises_value_error():
    with pytest.raises(ValueError):
        oarlock.Config.generate(3, "data", 70000)
    with pytest.raises(ValueError):
        oarlock.Config.load("a\0b")


def test_configs_are_freed_by_close_and_by_garbage_collection():
    gc.collect()
    before = oarlock.debug_counts().configs
    with oarlock.Config() as config:
        assert oarlock.debug_counts().configs == before + 1
    with pytest.raises(oarlock.Closed):
        config.dump()
    config.close()
    for _ in range(100):
        oarlock.Config()
    assert oarlock.debug_counts().configs == before


def test_a_config_cannot_be_pickled():
    with pytest.raises(TypeError, match="dump"):
        pickle.dumps(oarlock.Config())


def test_format_refuses_an_existing_store_and_an_unknown_member(make_config):
    config = make_config(kind="pebble")
    with pytest.raises(oarlock.AlreadyFormatted):
        oarlock.format(config, 1)
    with pytest.raises(oarlock.Error, match="no member 9"):
        oarlock.format(config, 9)
