"""The configurations with which RocketMQ keeps its state in files or in RocksDB."""

from pathlib import Path

BROKER_NAME = "broker-x"
PROVIDERS = {
    f"{part}MetadataProvider": f"org.apache.rocketmq.auth.{part}.provider.Local{part.title()}MetadataProvider"
    for part in ["authentication", "authorization"]
}
# Small files, and short intervals for what a test waits for.
COMMON = {
    "brokerName": BROKER_NAME,
    "brokerIP1": "127.0.0.1",
    "brokerIP2": "127.0.0.1",
    "mappedFileSizeCommitLog": "1048576",
    "mappedFileSizeConsumeQueue": "6000",
    "mappedFileSizeTimerLog": "52000",
    "maxHashSlotNum": "100",
    "maxIndexNum": "1000",
    "recallMessageEnable": "true",
    "flushConsumerOffsetInterval": "1000",
    "transactionCheckInterval": "5000",
    "transactionCheckMax": "1000",
    "transactionOpBatchInterval": "100",
    # RocketMQ reads its whole timer wheel at each flush.
    "timerFlushIntervalMs": "10000",
    "diskMaxUsedSpaceRatio": "95",
    "brokerFastFailureEnable": "false",
    "osPageCacheBusyTimeOutMills": "60000",
}
LITE = {"enableLmq": "true", "enableMultiDispatch": "true"}
POP_STATE = {"popConsumerKVServiceInit": "true", "popConsumerKVServiceEnable": "true"}
V1 = {"storeType": "defaultRocksDB"}
TIMERS = {"timerRocksDBEnable": "true", "timerStopEnqueue": "true"}
TRANSACTIONS = {"transRocksDBEnable": "true", "transWriteOriginTransHalfEnable": "false"}
INDEX = {"indexRocksDBEnable": "true", "indexFileWriteEnable": "false", "indexFileReadEnable": "false"}
LAYOUTS = {
    "5.3.3-v1": V1 | POP_STATE | PROVIDERS,
    "5.3.3-v2": {"configManagerVersion": "v2"},
    "5.5-default": LITE,
    "5.5-v1": V1 | POP_STATE | TIMERS | TRANSACTIONS | INDEX | PROVIDERS | LITE,
    "5.5-v2": {"configManagerVersion": "v2", "timerWheelSnapshotFlush": "true", "timerWheelSnapshotIntervalMs": "5000"} | LITE,
    # Has timers in both engines: it switches to RocksDB while some are in the wheel.
    "5.5-single": V1 | {"useSingleRocksDBForAllConfigs": "true", "timerRocksDBEnable": "true", "timerRocksDBStopScan": "true"},
}


def write_conf(home: Path, port: int, keys: dict[str, str]) -> Path:
    own = {"listenPort": port, "haListenPort": port + 1, "storePathRootDir": home / "store"}
    home.mkdir(parents=True, exist_ok=True)
    (home / "broker.conf").write_text("".join(f"{key}={value}\n" for key, value in (COMMON | own | keys).items()))
    return home / "broker.conf"
