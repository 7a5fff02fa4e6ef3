//! The keys of [`StoreConfig`]: message storage.
//!
//! Java: `store/…/store/config/MessageStoreConfig.java`.

use crate::macros::config;
use crate::tls::TlsMode;

crate::value::words! {
    /// The broker's role in its group.
    pub enum BrokerRole {
        /// Master; sends do not wait for slaves.
        AsyncMaster = "ASYNC_MASTER",
        /// Master; sends wait for slaves.
        SyncMaster = "SYNC_MASTER",
        /// Replicates from a master.
        Slave = "SLAVE",
    }
}

crate::value::words! {
    /// When a message is acknowledged.
    pub enum FlushDiskType {
        /// When it is on disk.
        SyncFlush = "SYNC_FLUSH",
        /// When it is in the page cache.
        AsyncFlush = "ASYNC_FLUSH",
    }
}

config! {
    /// Message storage settings.
    pub struct StoreConfig {
        /// Root directory of the store.
        pub store_path_root_dir: String = "storePathRootDir" (env) => format!("{}/store", env.home), important, fixed;
        /// Commit log directory; empty means commitlog under storePathRootDir.
        pub store_path_commit_log: String = "storePathCommitLog" => "", important, fixed;
        /// Directory of the commit log in DLedger mode.
        pub store_path_dledger_commit_log: String = "storePathDLedgerCommitLog" => "", important, fixed, no_effect;
        /// Epoch file in controller mode. Defaults to `epochFileCheckpoint` in storePathRootDir.
        pub store_path_epoch_file: String = "storePathEpochFile" => "", important, fixed;
        /// Broker identity file in controller mode. Defaults to `brokerIdentity` in storePathRootDir.
        pub store_path_broker_identity: String = "storePathBrokerIdentity" => "", important, fixed;
        /// Comma-separated directories whose commit log files are read and eventually deleted, but where no new files
        /// are created.
        pub read_only_commit_log_store_paths: String = "readOnlyCommitLogStorePaths" => "", fixed;
        /// Size of a commit log file in bytes.
        pub mapped_file_size_commit_log: u64 = "mappedFileSizeCommitLog" [4096..=2147483647] => 1_073_741_824;
        /// Size in bytes of RocketMQ's files of a compacted topic, for `raptormq store export-compacted-topics`.
        pub compaction_mapped_file_size: u64 = "compactionMappedFileSize" in Bytes => 104_857_600;
        /// Size in bytes of RocketMQ's queue files of a compacted topic, for `raptormq store export-compacted-topics`.
        pub compaction_cq_mapped_file_size: u64 = "compactionCqMappedFileSize" in Bytes => 10_485_760;
        /// Milliseconds between compactions of the compacted topics.
        pub compaction_schedule_internal: u64 = "compactionScheduleInternal" in Milliseconds {AtLeast(100)} => 900_000, dynamic;
        /// Bytes of memory for the keys of a compaction. More keys take several passes.
        pub max_offset_map_size: u64 = "maxOffsetMapSize" in Bytes {AtLeast(1_048_576)} (env) => env.memory.budget(25 << 20, 100 << 20), dynamic;
        /// Threads for compactions.
        pub compaction_thread_num: u32 = "compactionThreadNum" => 6, no_effect;
        /// Compact topics with `cleanup.policy=COMPACTION` periodically. If false, they are compacted only when their
        /// commit log files expire.
        pub enable_compaction: bool = "enableCompaction" => true, dynamic;
        /// Milliseconds for which a compacted topic retains a tombstone, so that consumers see the deletion. Unless
        /// this is written, a tombstone also stays until every group has consumed it.
        pub compaction_delete_retention_ms: i64 = "compactionDeleteRetentionMs" in Milliseconds [0..=315360000000] => 86_400_000, dynamic, hidden, own;
        /// Messages younger than this many milliseconds are not compacted, unless their commit log file expires.
        pub compaction_min_lag_ms: i64 = "compactionMinLagMs" in Milliseconds [0..=315360000000] => 0, dynamic, hidden, own;
        /// A compacted queue is rewritten once this percentage of its bytes is new, or after a day.
        pub compaction_min_dirty_percent: u32 = "compactionMinDirtyPercent" [0..=100] => 50, dynamic, hidden, own;
        /// Size of a timer log file in bytes.
        pub mapped_file_size_timer_log: u64 = "mappedFileSizeTimerLog" {Between(104, 2_147_483_647)} => 104_857_600;
        /// Width of a timer wheel slot in milliseconds.
        pub timer_precision_ms: u64 = "timerPrecisionMs" {Steps(&[100, 200, 500, 1000])} => 1000;
        /// Number of slots after which a timer message that is not due yet is stored again.
        pub timer_roll_window_slot: u32 = "timerRollWindowSlot" {BetweenOrMax(2, 604_740)} => 172_800;
        /// Milliseconds between flushes of the timer files.
        pub timer_flush_interval_ms: u64 = "timerFlushIntervalMs" in Milliseconds {AtLeast(10)} => 1000, dynamic;
        /// Threads that read due messages.
        pub timer_get_message_thread_num: u32 = "timerGetMessageThreadNum" => 3, no_effect;
        /// Threads that write due messages.
        pub timer_put_message_thread_num: u32 = "timerPutMessageThreadNum" => 3, no_effect;
        /// Use a Disruptor queue between the timer threads.
        pub timer_enable_disruptor: bool = "timerEnableDisruptor" => false, no_effect;
        /// Check the timer statistics.
        pub timer_enable_check_metrics: bool = "timerEnableCheckMetrics" => true, no_effect;
        /// Implement delay levels with the timer wheel.
        pub timer_intercept_delay_level: bool = "timerInterceptDelayLevel" => false, no_effect;
        /// Maximum delay of a timer message in seconds.
        pub timer_max_delay_sec: u64 = "timerMaxDelaySec" in Seconds => 259_200, dynamic;
        /// Support timer messages, which have an arbitrary delivery time.
        pub timer_wheel_enable: bool = "timerWheelEnable" => true;
        /// Milliseconds after startup during which old timer messages are discarded; -1 disables this.
        pub disappear_time_after_start: i64 = "disappearTimeAfterStart" in Milliseconds => -1, important, no_effect;
        /// Stop adding messages to the timer wheel.
        pub timer_stop_enqueue: bool = "timerStopEnqueue" => false, dynamic;
        /// Hour at which the timer statistics are checked.
        pub timer_check_metrics_when: String = "timerCheckMetricsWhen" => "05", no_effect;
        /// Skip timer messages that cannot be read.
        pub timer_skip_unknown_error: bool = "timerSkipUnknownError" => false, no_effect;
        /// Load the timer wheel into memory at startup.
        pub timer_warm_enable: bool = "timerWarmEnable" => false, no_effect;
        /// Stop delivering messages from the timer wheel.
        pub timer_stop_dequeue: bool = "timerStopDequeue" => false, dynamic;
        /// Retry the delivery of due messages until it succeeds.
        pub timer_enable_retry_until_success: bool = "timerEnableRetryUntilSuccess" => false, no_effect;
        /// Number of messages in one slot above which some new messages are rejected. At twice this number, all are
        /// rejected.
        pub timer_congest_num_each_slot: u32 = "timerCongestNumEachSlot" => 2_147_483_647, dynamic;
        /// Messages above which timer statistics are written one by one.
        pub timer_metric_small_threshold: u32 = "timerMetricSmallThreshold" => 1_000_000, no_effect;
        /// Milliseconds between log lines about the timer.
        pub timer_progress_log_interval_ms: u64 = "timerProgressLogIntervalMs" in Milliseconds => 10_000, no_effect;
        /// Store type. Only `default` is supported; `raptormq store import` converts a RocksDB store.
        pub store_type: String = "storeType" => "default", important;
        /// Size of a consume queue file in bytes, rounded up to a multiple of the 20-byte entry size.
        pub mapped_file_size_consume_queue: u64 = "mappedFileSizeConsumeQueue" [20..=2147483640] {MultipleOf(20)} => 6_000_000;
        /// Write consume queue extension files.
        pub enable_consume_queue_ext: bool = "enableConsumeQueueExt" => false;
        /// Size of a consume queue extension file in bytes.
        pub mapped_file_size_consume_queue_ext: u64 = "mappedFileSizeConsumeQueueExt" [64..=2147483647] => 50_331_648;
        /// Size of a batch consume queue file in bytes, rounded up to a multiple of the 46-byte entry size.
        pub mapper_file_size_batch_consume_queue: u64 = "mapperFileSizeBatchConsumeQueue" [46..=2147483642] {MultipleOf(46)} => 13_800_000;
        /// Length of a filter bitmap in bits.
        pub bit_map_length_consume_queue_ext: u32 = "bitMapLengthConsumeQueueExt" => 64, no_effect;
        /// Interval in milliseconds between commit log flushes with ASYNC_FLUSH. Each flush writes all pending data.
        pub flush_interval_commit_log: u64 = "flushIntervalCommitLog" in Milliseconds [1..=2147483647] => 500, important;
        /// Milliseconds between commits of the transient store pool.
        pub commit_interval_commit_log: u64 = "commitIntervalCommitLog" in Milliseconds => 200, important, no_effect;
        /// Maximum number of commit log files read after a crash.
        pub max_recovery_commitlog_files: u32 = "maxRecoveryCommitlogFiles" => 30, no_effect;
        /// Disk usage in percent above which the store rejects messages. The rest of the disk is left for
        /// consumer offsets, votes and other metadata.
        pub disk_space_warning_level_ratio: u32 = "diskSpaceWarningLevelRatio" [1..=100] {Between(35, 98)} => 90, dynamic;
        /// Disk usage in percent above which the oldest files are deleted regardless of their age. It is kept below
        /// diskSpaceWarningLevelRatio. Unless it is set, it rises with that key.
        pub disk_space_clean_forcibly_ratio: u32 = "diskSpaceCleanForciblyRatio" [1..=100] {Between(30, 97)} => 85, dynamic;
        /// Use a reentrant lock instead of a spin lock for appends.
        pub use_reentrant_lock_when_put_message: bool = "useReentrantLockWhenPutMessage" => true, no_effect;
        /// Flush at fixed intervals instead of on demand.
        pub flush_commit_log_timed: bool = "flushCommitLogTimed" => true, important, no_effect;
        /// Milliseconds between flushes of the consume queues.
        pub flush_interval_consume_queue: u64 = "flushIntervalConsumeQueue" in Milliseconds [1..=2147483647] => 1000;
        /// Interval in milliseconds between checks for files to delete.
        pub clean_resource_interval: u64 = "cleanResourceInterval" in Milliseconds => 10_000;
        /// Pause in milliseconds between deletions of commit log files.
        pub delete_commit_log_files_interval: u64 = "deleteCommitLogFilesInterval" in Milliseconds => 100, dynamic;
        /// Pause in milliseconds between batches of queues when consume queue files are deleted.
        pub delete_consume_queue_files_interval: u64 = "deleteConsumeQueueFilesInterval" in Milliseconds => 100, dynamic;
        /// Milliseconds after which a file is deleted even though it is still being read. RaptorMQ does not need to
        /// wait.
        pub destroy_maped_file_interval_forcibly: u64 = "destroyMapedFileIntervalForcibly" in Milliseconds => 120_000, no_effect;
        /// Milliseconds between attempts to delete a file that could not be deleted.
        pub redelete_hanged_file_interval: u64 = "redeleteHangedFileInterval" in Milliseconds => 120_000, dynamic;
        /// Hours of the day at which expired files are deleted, as two digits each, separated by semicolons.
        pub delete_when: String = "deleteWhen" => "04", important, dynamic;
        /// Disk usage in percent above which expired files are deleted at any hour.
        pub disk_max_used_space_ratio: u32 = "diskMaxUsedSpaceRatio" [0..=100] {AtLeast(10)} => 75, dynamic;
        /// Retention time of a commit log file, in hours since its last write. Unconsumed messages outlive it, unless
        /// this key is set; see backlogReservedTime.
        pub file_reserved_time: u32 = "fileReservedTime" in Hours => 72, important, dynamic;
        /// Age in hours at which unconsumed messages expire; -1 keeps them until they are consumed. If this key is not
        /// set and fileReservedTime is, that time applies.
        pub backlog_reserved_time: i64 = "backlogReservedTime" in Hours [-1..=2147483647] => -1, dynamic, hidden, own;
        /// Delete unconsumed messages when disk space is low, as RocketMQ does, instead of rejecting the sends to their
        /// topics.
        pub delete_backlog_when_full: bool = "deleteBacklogWhenFull" => false, dynamic, hidden, own;
        /// Milliseconds between two checks of all stored messages for damage; 0 turns the checks off. Reads always check.
        pub scrub_interval: i64 = "scrubInterval" in Milliseconds [0..=315360000000] => 604_800_000, dynamic, hidden, own;
        /// Maximum number of commit log files deleted per check.
        pub delete_file_batch_max: u32 = "deleteFileBatchMax" {AtLeast(1)} => 10, important, dynamic;
        /// Maximum number of pending index entries. Unused in RocketMQ too.
        pub put_msg_index_hight_water: u32 = "putMsgIndexHightWater" => 600_000, no_effect;
        /// Maximum size of a message body in bytes.
        pub max_message_size: u32 = "maxMessageSize" in Bytes [1..=1073741824] => 4_194_304, dynamic;
        /// Maximum size of a filter message in bytes.
        pub max_filter_message_size: u32 = "maxFilterMessageSize" in Bytes => 16_000, dynamic;
        /// Check the CRC of message bodies when the store recovers.
        pub check_crc_on_recover: bool = "checkCRCOnRecover" => true;
        /// Minimum number of dirty 4 KiB pages for a commit log flush. RaptorMQ has no minimum.
        pub flush_commit_log_least_pages: u32 = "flushCommitLogLeastPages" => 4, no_effect;
        /// Minimum number of dirty 4 KiB pages for a commit of the transient store pool.
        pub commit_commit_log_least_pages: u32 = "commitCommitLogLeastPages" => 4, no_effect;
        /// Pages of 4 KiB between two flushes while a file is warmed.
        pub flush_least_pages_when_warm_maped_file: u32 = "flushLeastPagesWhenWarmMapedFile" => 4096, no_effect;
        /// Minimum number of dirty 4 KiB pages for a consume queue flush.
        pub flush_consume_queue_least_pages: u32 = "flushConsumeQueueLeastPages" => 2;
        /// Maximum interval in milliseconds between commit log flushes. Applies only if it is less than
        /// flushIntervalCommitLog.
        pub flush_commit_log_thorough_interval: u64 = "flushCommitLogThoroughInterval" in Milliseconds {AtLeast(1)} => 10_000;
        /// Milliseconds after which everything in the transient store pool is committed.
        pub commit_commit_log_thorough_interval: u64 = "commitCommitLogThoroughInterval" in Milliseconds => 200, no_effect;
        /// Milliseconds after which consume queues are flushed regardless of flushConsumeQueueLeastPages.
        pub flush_consume_queue_thorough_interval: u64 = "flushConsumeQueueThoroughInterval" in Milliseconds => 60_000;
        /// Maximum number of bytes per pull for messages in memory.
        pub max_transfer_bytes_on_message_in_memory: u32 = "maxTransferBytesOnMessageInMemory" in Bytes => 262_144, important, dynamic;
        /// Maximum number of messages per pull for messages in memory.
        pub max_transfer_count_on_message_in_memory: u32 = "maxTransferCountOnMessageInMemory" => 32, important, dynamic;
        /// Maximum number of bytes per pull for messages on disk.
        pub max_transfer_bytes_on_message_in_disk: u32 = "maxTransferBytesOnMessageInDisk" in Bytes => 65_536, important, dynamic;
        /// Maximum number of messages per pull for messages on disk. RocketMQ's default is 8.
        pub max_transfer_count_on_message_in_disk: u32 = "maxTransferCountOnMessageInDisk" => 32, important, dynamic;
        /// The newest messages, up to this percentage of physical memory, are assumed to be in memory. Slaves use 10
        /// percentage points less.
        pub access_message_in_memory_max_ratio: u32 = "accessMessageInMemoryMaxRatio" [0..=100] => 40, important, dynamic;
        /// Write index files, so that messages can be queried by key.
        pub message_index_enable: bool = "messageIndexEnable" => true, important;
        /// Number of hash slots per index file.
        pub max_hash_slot_num: u32 = "maxHashSlotNum" [1..=2147483647] => 5_000_000;
        /// Number of entries per index file.
        pub max_index_num: u32 = "maxIndexNum" [1..=2147483647] => 20_000_000;
        /// Maximum number of messages returned by a query by key.
        pub max_msgs_num_batch: u32 = "maxMsgsNumBatch" => 64, dynamic;
        /// After a crash, verify the index against the commit log. RaptorMQ always does.
        pub message_index_safe: bool = "messageIndexSafe" => false, important, no_effect;
        /// Port that slaves replicate from; 0 for listenPort plus 1.
        pub ha_listen_port: u16 = "haListenPort" => 0;
        /// Milliseconds between heartbeats to slaves.
        pub ha_send_heartbeat_interval: u64 = "haSendHeartbeatInterval" in Milliseconds {AtLeast(10)} => 5000;
        /// Milliseconds of inactivity after which a replication connection is closed.
        pub ha_housekeeping_interval: u64 = "haHousekeepingInterval" in Milliseconds {AtLeast(10)} => 20_000;
        /// Maximum size of a replication frame in bytes.
        pub ha_transfer_batch_size: u32 = "haTransferBatchSize" in Bytes {Between(1024, 2_097_152)} => 32_768, dynamic;
        /// Address to replicate from; empty means the address that the name server returns.
        pub ha_master_address: String = "haMasterAddress" {LengthAtLeast(6)} => "", important;
        /// Maximum lag in bytes at which a slave still counts as in sync.
        pub ha_max_gap_not_in_sync: u64 = "haMaxGapNotInSync" in Bytes => 268_435_456, dynamic;
        /// ASYNC_MASTER, SYNC_MASTER or SLAVE. If the key is not set, or is empty, the broker is a master whose sends wait
        /// for a slave only while one is connected and in sync.
        pub broker_role: BrokerRole = "brokerRole" => BrokerRole::AsyncMaster, important, dynamic;
        /// SYNC_FLUSH acknowledges a message when it is on disk. ASYNC_FLUSH, which is RocketMQ's default, does so when it
        /// is in the page cache, so that a power loss can erase it.
        pub flush_disk_type: FlushDiskType = "flushDiskType" => FlushDiskType::SyncFlush, important;
        /// Milliseconds that a send waits for the disk under SYNC_FLUSH.
        pub sync_flush_timeout: u64 = "syncFlushTimeout" in Milliseconds => 5000, dynamic;
        /// Timeout in milliseconds for an append. Unused in RocketMQ too.
        pub put_message_timeout: u64 = "putMessageTimeout" in Milliseconds => 8000, no_effect;
        /// Milliseconds that a send waits for slaves.
        pub slave_timeout: u64 = "slaveTimeout" in Milliseconds => 3000, dynamic;
        /// The delay of each level, starting with level 1, as numbers with the suffix s, m, h or d.
        pub message_delay_level: String = "messageDelayLevel" => "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h";
        /// Milliseconds between writes of the delay offsets.
        pub flush_delay_offset_interval: u64 = "flushDelayOffsetInterval" in Milliseconds [1..=9223372036854775807] {AtMost(31_536_000_000)} => 10_000, dynamic;
        /// Allow files to be deleted early when the disk is too full. Their unconsumed messages are kept.
        pub clean_file_forcibly_enable: bool = "cleanFileForciblyEnable" => true, important, dynamic;
        /// Touch every page of a new file.
        pub warm_maped_file_enable: bool = "warmMapedFileEnable" => false, no_effect;
        /// On a slave, correct a consumer's out-of-range offset instead of redirecting the consumer to the master.
        pub offset_check_in_slave: bool = "offsetCheckInSlave" => false, dynamic;
        /// Log slow appends with their stacks.
        pub debug_lock_enable: bool = "debugLockEnable" => false, no_effect;
        /// Replicate by copying.
        pub duplication_enable: bool = "duplicationEnable" => false, no_effect;
        /// Collect statistics on how far consumers lag on disk.
        pub disk_fall_recorded: bool = "diskFallRecorded" => true, no_effect;
        /// Duration of an append in milliseconds above which the page cache is considered busy and sends are rejected.
        pub os_page_cache_busy_time_out_mills: u64 = "osPageCacheBusyTimeOutMills" in Milliseconds => 1000, dynamic, no_effect;
        /// Default number of messages returned by a query.
        pub default_query_max_num: u32 = "defaultQueryMaxNum" => 32, dynamic;
        /// Write through memory outside the page cache.
        pub transient_store_pool_enable: bool = "transientStorePoolEnable" => false, important, no_effect;
        /// Buffers of the transient store pool.
        pub transient_store_pool_size: u32 = "transientStorePoolSize" => 5, no_effect;
        /// Reject sends while the transient store pool is empty.
        pub fast_fail_if_no_buffer_in_store_pool: bool = "fastFailIfNoBufferInStorePool" => false, no_effect;
        /// Enable DLedger mode: the brokers in dLegerPeers elect a master, which acknowledges a message once a majority
        /// has it. Overrides brokerRole and brokerId.
        pub enable_dleger_commit_log: bool = "enableDLegerCommitLog" => false, fixed;
        /// Name of the DLedger group. Must be the same on all members.
        pub dleger_group: String = "dLegerGroup" => "";
        /// Members of the DLedger group as id-host:port, separated by semicolons. Must be the same on all members.
        pub dleger_peers: String = "dLegerPeers" => "";
        /// Id of this member: a letter followed by a number. As a slave, its brokerId is that number plus one.
        pub dleger_self_id: String = "dLegerSelfId" => "";
        /// Semicolon-separated ids of the members that are preferred as master once they have caught up.
        pub preferred_leader_id: String = "preferredLeaderId" => "";
        /// Replicate several entries at once.
        pub enable_batch_push: bool = "enableBatchPush" => false, no_effect;
        /// Collect statistics on delayed messages.
        pub enable_schedule_message_stats: bool = "enableScheduleMessageStats" => true, no_effect;
        /// Enable LMQs (light message queues). Requires enableMultiDispatch.
        pub enable_lmq: bool = "enableLmq" => false;
        /// Allow one message to be dispatched to several queues. Requires enableLmq.
        pub enable_multi_dispatch: bool = "enableMultiDispatch" => false;
        /// With enableLmqQuota, the maximum number of LMQs and lite topics. Messages that would create another one are
        /// rejected.
        pub max_lmq_consume_queue_num: u32 = "maxLmqConsumeQueueNum" => 20_000, dynamic;
        /// Deliver delayed messages without waiting for each.
        pub enable_schedule_async_deliver: bool = "enableScheduleAsyncDeliver" => false, no_effect;
        /// Maximum number of delayed messages in flight.
        pub schedule_async_deliver_max_pending_limit: u32 = "scheduleAsyncDeliverMaxPendingLimit" => 2000, no_effect;
        /// Number of failed attempts after which delivery blocks.
        pub schedule_async_deliver_max_resend_num2_blocked: u32 = "scheduleAsyncDeliverMaxResendNum2Blocked" => 3, no_effect;
        /// Maximum number of files removed per deletion.
        pub max_batch_delete_files_num: u32 = "maxBatchDeleteFilesNum" => 50, dynamic, no_effect;
        /// Threads that fill batch consume queues.
        pub dispatch_cq_threads: u32 = "dispatchCqThreads" => 10, no_effect;
        /// Maximum number of entries waiting for dispatchCqThreads.
        pub dispatch_cq_cache_num: u32 = "dispatchCqCacheNum" => 4096, no_effect;
        /// Dispatch on another thread. RaptorMQ dispatches with the append.
        pub enable_async_reput: bool = "enableAsyncReput" => true, no_effect;
        /// Recompute the dispatch offset from the consume queues.
        pub recheck_reput_offset_from_cq: bool = "recheckReputOffsetFromCq" => false, no_effect;
        /// Not used: topics are limited to 127 bytes, and longer ones to message version 2.
        pub max_topic_length: u32 = "maxTopicLength" in Bytes => 127, no_effect;
        /// Store topic names longer than 127 bytes, which only retry topics can have, in message format version 2. If
        /// false, such messages are rejected.
        pub auto_message_version_on_topic_len: bool = "autoMessageVersionOnTopicLen" => true;
        /// Write a CRC of each whole record as its last property.
        pub enabled_append_prop_crc: bool = "enabledAppendPropCRC" => false;
        /// In recovery, reads and scrubs, verify the whole-record CRC instead of the body CRC in records that have one.
        pub force_verify_prop_crc: bool = "forceVerifyPropCRC" => false;
        /// Maximum number of consume queue files that a pull scans while it finds no matching message.
        pub travel_cq_file_num_when_get_message: u32 = "travelCqFileNumWhenGetMessage" [1..=2147483647] => 1;
        /// Pause in milliseconds between corrections of the queues' minimum offsets.
        pub correct_logic_min_offset_sleep_interval: u64 = "correctLogicMinOffsetSleepInterval" in Milliseconds => 1, no_effect;
        /// Milliseconds after which the queues' minimum offsets are corrected unconditionally.
        pub correct_logic_min_offset_force_interval: u64 = "correctLogicMinOffsetForceInterval" in Milliseconds => 300_000, no_effect;
        /// Remap files periodically.
        pub mapped_file_swap_enable: bool = "mappedFileSwapEnable" => true, no_effect;
        /// Milliseconds after which a commit log file is remapped.
        pub commit_log_force_swap_map_interval: u64 = "commitLogForceSwapMapInterval" in Milliseconds => 43_200_000, no_effect;
        /// Interval in milliseconds between checks for commit log files to remap.
        pub commit_log_swap_map_interval: u64 = "commitLogSwapMapInterval" in Milliseconds => 3_600_000, no_effect;
        /// Number of recent commit log files that are never remapped.
        pub commit_log_swap_map_reserve_file_num: u32 = "commitLogSwapMapReserveFileNum" => 100, no_effect;
        /// Milliseconds after which a consume queue file is remapped.
        pub logic_queue_force_swap_map_interval: u64 = "logicQueueForceSwapMapInterval" in Milliseconds => 43_200_000, no_effect;
        /// Interval in milliseconds between checks for consume queue files to remap.
        pub logic_queue_swap_map_interval: u64 = "logicQueueSwapMapInterval" in Milliseconds => 3_600_000, no_effect;
        /// Milliseconds after which an old mapping is dropped.
        pub clean_swaped_map_interval: u64 = "cleanSwapedMapInterval" in Milliseconds => 300_000, no_effect;
        /// Number of recent consume queue files that are never remapped.
        pub logic_queue_swap_map_reserve_file_num: u32 = "logicQueueSwapMapReserveFileNum" => 20, no_effect;
        /// Search batch consume queues through a cache. RaptorMQ needs none.
        pub search_bcq_by_cache_enable: bool = "searchBcqByCacheEnable" => true, no_effect;
        /// Dispatch on the sender's thread. RaptorMQ always does.
        pub dispatch_from_sender_thread: bool = "dispatchFromSenderThread" => false, important, no_effect;
        /// Wake the committing thread at every append.
        pub wake_commit_when_put_message: bool = "wakeCommitWhenPutMessage" => true, important, no_effect;
        /// Wake the flushing thread at every append.
        pub wake_flush_when_put_message: bool = "wakeFlushWhenPutMessage" => false, important, no_effect;
        /// Remove the offsets of deleted queues. Unused in RocketMQ too.
        pub enable_clean_expired_offset: bool = "enableCleanExpiredOffset" => false, important, no_effect;
        /// Maximum number of sends in flight.
        pub max_async_put_message_requests: u32 = "maxAsyncPutMessageRequests" => 5000, dynamic, no_effect;
        /// Maximum number of messages per pull. Unused in RocketMQ too.
        pub pull_batch_max_message_count: u32 = "pullBatchMaxMessageCount" => 160, dynamic, no_effect;
        /// Number of replicas in the group, including this broker. If it is greater than 1 and enableSlaveActingMaster
        /// is set, the broker catches up before it registers.
        pub total_replicas: u32 = "totalReplicas" => 1, important;
        /// Number of replicas that must have a message before it is acknowledged.
        pub in_sync_replicas: u32 = "inSyncReplicas" => 1, important, dynamic;
        /// In controller mode, the smallest sync state set with which the master accepts messages. If the key is not
        /// set, that is 2 in a group of three or more. In other modes, the lowest value to which enableAutoInSyncReplicas
        /// may reduce inSyncReplicas.
        pub min_in_sync_replicas: u32 = "minInSyncReplicas" => 1, important, dynamic;
        /// In controller mode, acknowledge a message only when the whole sync state set has it. Unlike RocketMQ,
        /// RaptorMQ does so unless this key is set to false.
        pub all_ack_in_sync_state_set: bool = "allAckInSyncStateSet" => false, important;
        /// With enableSlaveActingMaster, reduce inSyncReplicas to the number of live replicas.
        pub enable_auto_in_sync_replicas: bool = "enableAutoInSyncReplicas" => false, important, dynamic;
        /// Limit the replication bandwidth.
        pub ha_flow_control_enable: bool = "haFlowControlEnable" => false, important, dynamic;
        /// Replication bandwidth limit in bytes per second.
        pub max_ha_transfer_byte_in_second: u64 = "maxHaTransferByteInSecond" in Bytes => 104_857_600, dynamic;
        /// In controller mode, milliseconds that a slave may lag before it is removed from the sync state set. If the key
        /// is not set, RaptorMQ uses half of slaveTimeout, so that the sends that wait for the slave still succeed.
        pub ha_max_time_slave_not_catchup: u64 = "haMaxTimeSlaveNotCatchup" in Milliseconds => 15_000;
        /// Fetch the master's flushed offset at startup.
        pub sync_master_flush_offset_when_startup: bool = "syncMasterFlushOffsetWhenStartup" => false, no_effect;
        /// Bytes over which replicas compare checksums.
        pub max_checksum_range: u64 = "maxChecksumRange" in Bytes => 1_073_741_824, no_effect;
        /// Number of brokers that share the commit log's disk. If greater than 1, diskMaxUsedSpaceRatio applies to this
        /// broker's share.
        pub replicas_per_disk_partition: u32 = "replicasPerDiskPartition" => 1, dynamic;
        /// Used fraction (0 to 1) of this broker's share of the disk above which the oldest files are deleted
        /// regardless of their age. Applies if replicasPerDiskPartition is greater than 1.
        pub logical_disk_space_clean_forcibly_threshold: f64 = "logicalDiskSpaceCleanForciblyThreshold" => 0.8, dynamic;
        /// Maximum number of bytes that a slave resends.
        pub max_slave_resend_length: u64 = "maxSlaveResendLength" in Bytes => 268_435_456, no_effect;
        /// Let an empty slave begin at the master's last file. With configured roles, set it at the master.
        pub sync_from_last_file: bool = "syncFromLastFile" => false;
        /// In controller mode, replicate without ever joining the sync state set.
        pub async_learner: bool = "asyncLearner" => false;
        /// Maximum number of consume queue entries scanned to count messages.
        pub max_consume_queue_scan: u32 = "maxConsumeQueueScan" => 20_000, dynamic, no_effect;
        /// Messages above which counts are estimated.
        pub sample_count_threshold: u32 = "sampleCountThreshold" => 5000, dynamic, no_effect;
        /// Limit reads of cold data to cgColdReadThreshold and globalColdReadThreshold.
        pub cold_data_flow_control_enable: bool = "coldDataFlowControlEnable" => false, dynamic;
        /// Query the operating system for which data is in memory.
        pub cold_data_scan_enable: bool = "coldDataScanEnable" => false, no_effect;
        /// Read ahead in the commit log after a pull or a slave has had to wait for the disk.
        pub data_read_ahead_enable: bool = "dataReadAheadEnable" => true, dynamic;
        /// Interval in milliseconds between scans for cold data.
        pub timer_cold_data_check_interval_ms: u64 = "timerColdDataCheckIntervalMs" in Milliseconds => 60_000, no_effect;
        /// Distance in pages between samples in a scan for cold data.
        pub sample_steps: u32 = "sampleSteps" => 32, no_effect;
        /// A message is cold if it is farther from the end of the log than this percentage of physical memory.
        pub access_message_in_memory_hot_ratio: u32 = "accessMessageInMemoryHotRatio" => 26, dynamic;
        /// Fill consume queues on several threads.
        pub enable_build_consume_queue_concurrently: bool = "enableBuildConsumeQueueConcurrently" => false, no_effect;
        /// Threads for enableBuildConsumeQueueConcurrently.
        pub batch_dispatch_request_thread_pool_nums: u32 = "batchDispatchRequestThreadPoolNums" => 16, no_effect;
        /// RocksDB store: minutes between cleanups.
        pub clean_rocksdb_dirty_cq_interval_min: u32 = "cleanRocksDBDirtyCQIntervalMin" in Minutes => 60, no_effect;
        /// RocksDB store: seconds between statistics reports.
        pub stat_rocksdb_cq_interval_sec: u32 = "statRocksDBCQIntervalSec" in Seconds => 10, no_effect;
        /// RocksDB store: milliseconds between memtable flushes.
        pub mem_table_flush_interval_ms: u64 = "memTableFlushIntervalMs" in Milliseconds => 3_600_000, no_effect;
        /// RocksDB store: persist metadata immediately.
        pub real_time_persist_rocksdb_config: bool = "realTimePersistRocksDBConfig" => true, no_effect;
        /// RocksDB store: enable its log.
        pub enable_rocksdb_log: bool = "enableRocksDBLog" => false, no_effect;
        /// Number of locks that the queues share.
        pub topic_queue_lock_num: u32 = "topicQueueLockNum" => 32, no_effect;
        /// Let consumers read messages that are not on disk yet, even with SYNC_FLUSH.
        pub read_uncommitted: bool = "readUnCommitted" => false;
        /// Write consume queues by system calls. RaptorMQ always does.
        pub put_consume_queue_data_by_file_channel: bool = "putConsumeQueueDataByFileChannel" => true, no_effect;
        /// RocksDB store: write both kinds of consume queue.
        pub rocksdb_cq_double_write_enable: bool = "rocksdbCQDoubleWriteEnable" => false, no_effect;
        /// RocksDB store: compression of the bottommost level.
        pub bottom_most_compression_type_for_consume_queue_store: String = "bottomMostCompressionTypeForConsumeQueueStore" => "zstd", no_effect;
        /// RocksDB store: compression type.
        pub rocksdb_compression_type: String = "rocksdbCompressionType" => "lz4", no_effect;
        /// RocksDB store: number of writes between flushes of the write-ahead log.
        pub rocksdb_flush_wal_frequency: u32 = "rocksdbFlushWalFrequency" => 1024, no_effect;
        /// RocksDB store: size of a write-ahead log file in bytes.
        pub rocksdb_wal_file_rolling_threshold: u64 = "rocksdbWalFileRollingThreshold" in Bytes => 1_073_741_824, no_effect;
        /// Number of attempts before the spin lock backs off.
        pub spin_lock_collision_retreat_optimal_degree: u32 = "spinLockCollisionRetreatOptimalDegree" => 1000, no_effect;
        /// Use an adaptive backoff spin lock.
        pub use_abs_lock: bool = "useABSLock" => false, no_effect;
        /// Write by system calls (5.4). RaptorMQ always does.
        pub write_without_mmap: bool = "writeWithoutMmap" => false, later, no_effect;
        /// Stop flushing after an error (5.4). RaptorMQ always does.
        pub enable_running_flags_in_flush: bool = "enableRunningFlagsInFlush" => false, later, no_effect;
        /// Kinds of consume queues to load (5.4).
        pub combine_cq_loading_cq_types: String = "combineCQLoadingCQTypes" => "default;defaultRocksDB", later, no_effect;
        /// Kind of consume queue to read from (5.4).
        pub combine_cq_prefer_cq_type: String = "combineCQPreferCQType" => "default", later, no_effect;
        /// Kind of consume queue that assigns offsets (5.4).
        pub combine_assign_offset_cq_type: String = "combineAssignOffsetCQType" => "default", later, no_effect;
        /// Compare the kinds of consume queues (5.4).
        pub combine_cq_enable_check_self: bool = "combineCQEnableCheckSelf" => false, later, no_effect;
        /// Maximum number of additional commit log files to search (5.4).
        pub combine_cq_max_extra_search_commit_log_files: u32 = "combineCQMaxExtraSearchCommitLogFiles" => 3, later, no_effect;
        /// Recover queues on several threads (5.4).
        pub enable_accelerated_recovery: bool = "enableAcceleratedRecovery" => false, later, no_effect;
        /// Log entries built twice in a recovery (5.4).
        pub enable_log_consume_queue_repeatedly_build_when_recover: bool = "enableLogConsumeQueueRepeatedlyBuildWhenRecover" => false, later, no_effect;
        /// Store each recall in two forms: by topic and key for RocketMQ 5.3.3, and by key alone for 5.5. If false, only
        /// by key. RaptorMQ honors both (5.5).
        pub append_topic_for_timer_delete_key: bool = "appendTopicForTimerDeleteKey" => true, dynamic, later;
        /// Enforce maxLmqConsumeQueueNum (5.5).
        pub enable_lmq_quota: bool = "enableLmqQuota" => false, dynamic, later;
        /// Maximum number of lite topics on this broker. Messages that would create another one are rejected.
        pub lite_topics_max: u32 = "liteTopicsMax" [1..=2147483647] => 5_000_000, dynamic, hidden, own;
        /// Index the tag of each message, for queries by tag. RocketMQ 5.5 always does.
        pub index_tags_enable: bool = "indexTagsEnable" => false, hidden, own;
        /// Write the index to files (5.4).
        pub index_file_write_enable: bool = "indexFileWriteEnable" => true, later, no_effect;
        /// Read the index from files (5.4).
        pub index_file_read_enable: bool = "indexFileReadEnable" => true, later, no_effect;
        /// Store the index in RocksDB (5.4).
        pub index_rocksdb_enable: bool = "indexRocksDBEnable" => false, later, no_effect;
        /// RocksDB store: days that a query searches (5.4).
        pub max_rocksdb_index_query_days: u32 = "maxRocksDBIndexQueryDays" => 7, later, no_effect;
        /// Track open transactions in RocksDB (5.4).
        pub trans_rocksdb_enable: bool = "transRocksDBEnable" => false, later, no_effect;
        /// Write half messages to RMQ_SYS_TRANS_HALF_TOPIC (5.4). RaptorMQ always does.
        pub trans_write_origin_trans_half_enable: bool = "transWriteOriginTransHalfEnable" => true, later, no_effect;
        /// Store timers in RocksDB (5.4). If true, timerStopEnqueue is ignored.
        pub timer_rocksdb_enable: bool = "timerRocksDBEnable" => false, later, no_effect;
        /// RocksDB timers: stop reading new timer messages (5.4).
        pub timer_rocksdb_stop_scan: bool = "timerRocksDBStopScan" => false, later, no_effect;
        /// RocksDB timers: precision in milliseconds (5.4).
        pub timer_rocksdb_precision_ms: u64 = "timerRocksDBPrecisionMs" in Milliseconds => 1000, later, no_effect;
        /// RocksDB timers: hours between rewrites of distant messages (5.4).
        pub timer_rocksdb_roll_interval_hours: u32 = "timerRocksDBRollIntervalHours" in Hours => 1, later, no_effect;
        /// RocksDB timers: hours that one rewrite covers (5.4).
        pub timer_rocksdb_roll_range_hours: u32 = "timerRocksDBRollRangeHours" in Hours => 2, later, no_effect;
        /// RocksDB timers: rewrites per second (5.4).
        pub timer_rocksdb_roll_max_tps: f64 = "timerRocksDBRollMaxTps" => 8000.0, later, no_effect;
        /// RocksDB timers: deliveries per second (5.4).
        pub timer_rocksdb_time_expired_max_tps: f64 = "timerRocksDBTimeExpiredMaxTps" => 200_000.0, later, no_effect;
        /// RocksDB timers: also apply recalls to the timer wheel (5.4).
        pub timer_recall_to_time_wheel_enable: bool = "timerRecallToTimeWheelEnable" => true, later, no_effect;
        /// RocksDB timers: also apply the timer wheel's recalls (5.4).
        pub timer_recall_to_timeline_enable: bool = "timerRecallToTimelineEnable" => true, later, no_effect;
        /// RocksDB timers: threads that deliver messages (5.4).
        pub timer_reput_service_core_pool_size: u32 = "timerReputServiceCorePoolSize" => 6, later, no_effect;
        /// RocksDB timers: maximum number of threads that deliver messages (5.4).
        pub timer_reput_service_max_pool_size: u32 = "timerReputServiceMaxPoolSize" => 6, later, no_effect;
        /// RocksDB timers: queue capacity for deliveries (5.4).
        pub timer_reput_service_queue_capacity: u32 = "timerReputServiceQueueCapacity" => 10_000, later, no_effect;
        /// Persist the timer wheel as snapshots (5.4).
        pub timer_wheel_snapshot_flush: bool = "timerWheelSnapshotFlush" => false, later, no_effect;
        /// Interval in milliseconds between snapshots of the timer wheel (5.4).
        pub timer_wheel_snapshot_interval_ms: u64 = "timerWheelSnapshotIntervalMs" in Milliseconds => 10_000, later, no_effect;
        /// RocksDB store: keep consume queues in consumequeue_rocksdb (5.5).
        pub use_separate_store_path_for_rocksdb_cq: bool = "useSeparateStorePathForRocksdbCQ" => false, later, no_effect;
        /// RocksDB store: keep only LMQs in RocksDB (5.5).
        pub combine_cq_use_rocksdb_for_lmq: bool = "combineCQUseRocksdbForLmq" => false, later, no_effect;
        /// RocksDB store: write both kinds of consume queue for some topics only (5.5).
        pub rocksdb_cq_selective_double_write_enable: bool = "rocksdbCQSelectiveDoubleWriteEnable" => false, later, no_effect;
        /// RocksDB store: read consume queues with an iterator (5.4).
        pub iterator_when_use_rocksdb_consume_queue: bool = "iteratorWhenUseRocksdbConsumeQueue" => true, later, no_effect;
        /// RocksDB store: size amplification in percent that starts a compaction (5.5).
        pub rocksdb_max_size_amplification_percent: u32 = "rocksdbMaxSizeAmplificationPercent" => 25, later, no_effect;
        /// RocksDB pop service: size of the block cache in bytes (5.5).
        pub pop_rocksdb_block_cache_size: u64 = "popRocksdbBlockCacheSize" in Bytes => 268_435_456, later, no_effect;
        /// RocksDB pop service: size of the write buffer in bytes (5.5).
        pub pop_rocksdb_write_buffer_size: u64 = "popRocksdbWriteBufferSize" in Bytes => 33_554_432, later, no_effect;
        /// During recovery, compare each record's offset with its position (5.5).
        pub check_commit_log_offset_on_recover: bool = "checkCommitLogOffsetOnRecover" => false, later, no_effect;
        /// Maximum number of commit log files that recovery reads (5.5).
        pub commit_log_recover_max_num: u32 = "commitLogRecoverMaxNum" => 10, later, no_effect;
        /// Size in bytes of the buffer that recovery reuses (5.5).
        pub max_check_message_reuse_buffer_size: u32 = "maxCheckMessageReuseBufferSize" in Bytes => 1_048_576, later, no_effect;
        /// Disable read-ahead while the queues' minimum offsets are corrected (5.5).
        pub correct_min_offset_madvise_enable: bool = "correctMinOffsetMadviseEnable" => false, later, no_effect;
        /// Number of write buffers for writeWithoutMmap (5.4).
        pub shared_byte_buffer_num: u32 = "sharedByteBufferNum" => 16, later, no_effect;
        /// Address that haListenPort is bound to. Defaults to bindAddress. If that is the wildcard address and
        /// brokerIP2 is an address of this machine, defaults to brokerIP2 and loopback.
        pub ha_bind_address: String = "haBindAddress" => "", address, fixed, own;
        /// Maximum number of connections to haListenPort. At the limit, connections that have sent nothing yet are
        /// closed to admit a new one; if there are none, the new one is closed.
        pub ha_connections_max: u32 = "haConnectionsMax" [1..=1000] => 32, own;
        /// Secret with which master and slaves authenticate each other on haListenPort. Must be the same on all brokers
        /// of a group, none of which may be a Java broker. Without it, a broker with access control serves only slaves
        /// that prove their innerClientAuthenticationCredentials, and members of its group that cannot prove any.
        pub ha_shared_secret: Secret = "haSharedSecret" => "", hidden, fixed, own;
        /// A second secret with which a slave accepts its master, while haSharedSecret is being rotated. Not used in DLedger
        /// mode.
        pub ha_alternate_shared_secret: Secret = "haAlternateSharedSecret" => "", hidden, fixed, own;
        /// TLS for replication and elections, with the certificates of the tls.* keys. `permissive` uses it with every
        /// peer that supports it, `enforcing` rejects the others.
        pub ha_tls_mode: TlsMode = "haTlsMode" => TlsMode::Disabled, hidden, fixed, own;
        /// Milliseconds for which an elected master that is shutting down forwards requests to its successor, as long
        /// as clients still use it. Clients refresh their routes every 30 s.
        pub forward_sends_on_stop_millis: u64 = "forwardSendsOnStopMillis" in Milliseconds [0..=600000] => 35_000, dynamic, own;
    }
}
