//! Bits of a pull's `sysFlag`. Java: `common/sysflag/PullSysFlag.java`.

/// The pull also commits the group's offset.
pub const COMMIT_OFFSET: i32 = 0x1;

/// The broker may hold the pull until a message arrives.
pub const SUSPEND: i32 = 0x2;

/// The pull carries its own subscription.
pub const SUBSCRIPTION: i32 = 0x4;

/// The pull comes from a lite pull consumer.
pub const LITE_PULL: i32 = 0x10;
