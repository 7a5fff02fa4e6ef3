//! The keys of [`ServerConfig`]: listeners and connection limits.
//!
//! Java: `remoting/…/remoting/netty/NettyServerConfig.java`.

use crate::Networks;
use crate::macros::config;

config! {
    /// Listener settings and connection limits.
    pub struct ServerConfig {
        /// Address to listen on. Both 0.0.0.0 and :: mean all IPv4 and IPv6 addresses.
        pub bind_address: String = "bindAddress" => "0.0.0.0", address;
        /// Addresses and networks that are treated like private ones, separated by commas: they are served without
        /// passwords, may read the metrics, and may send a PROXY header. Also a system property.
        pub allowed_networks: Networks = "allowedNetworks" => Networks::default(), fixed, later, own;
        /// Port to listen on. A broker also opens this port minus 2 (the VIP port) and this port plus 1 (for slaves).
        pub listen_port: u16 = "listenPort" => 10_911;
        /// Netty worker threads; see ioThreads.
        pub server_worker_threads: u32 = "serverWorkerThreads" => 8, no_effect;
        /// Threads for callbacks; 0 means four.
        pub server_callback_executor_threads: u32 = "serverCallbackExecutorThreads" => 0, no_effect;
        /// Netty selector threads; see ioThreads.
        pub server_selector_threads: u32 = "serverSelectorThreads" => 3, no_effect;
        /// Maximum number of one-way requests in flight to clients.
        pub server_oneway_semaphore_value: u32 = "serverOnewaySemaphoreValue" => 256, no_effect;
        /// Maximum number of requests in flight to one client; further requests are queued.
        pub server_async_semaphore_value: u32 = "serverAsyncSemaphoreValue" [1..=2147483647] => 64;
        /// Seconds after which an idle connection is closed.
        pub server_channel_max_idle_time_seconds: u32 = "serverChannelMaxIdleTimeSeconds" in Seconds [1..=2147483647] => 120;
        /// Socket send buffer size in bytes; 0 uses the system default.
        pub server_socket_snd_buf_size: u32 = "serverSocketSndBufSize" in Bytes => 0, no_effect;
        /// Socket receive buffer size in bytes; 0 uses the system default.
        pub server_socket_rcv_buf_size: u32 = "serverSocketRcvBufSize" in Bytes => 0, no_effect;
        /// Unsent bytes above which Netty marks a connection as not writable; see outputBytesMax.
        pub write_buffer_high_water_mark: u32 = "writeBufferHighWaterMark" in Bytes => 0, no_effect;
        /// Unsent bytes below which Netty marks a connection as writable again.
        pub write_buffer_low_water_mark: u32 = "writeBufferLowWaterMark" in Bytes => 0, no_effect;
        /// Length of the accept queue. RaptorMQ always uses 1024.
        pub server_socket_backlog: u32 = "serverSocketBacklog" [1..=65535] => 1024, no_effect;
        /// Decode on separate threads.
        pub server_netty_worker_group_enable: bool = "serverNettyWorkerGroupEnable" => true, no_effect;
        /// Pool Netty's buffers.
        pub server_pooled_byte_buf_allocator_enable: bool = "serverPooledByteBufAllocatorEnable" => true, no_effect;
        /// At shutdown, tell clients to use another server and let requests in flight finish.
        pub enable_shutdown_gracefully: bool = "enableShutdownGracefully" => false;
        /// Maximum duration of a graceful shutdown, in seconds.
        pub shutdown_wait_time_seconds: u32 = "shutdownWaitTimeSeconds" in Seconds => 30;
        /// Netty's native epoll. RaptorMQ always uses epoll on Linux.
        pub use_epoll_native_selector: bool = "useEpollNativeSelector" => false, no_effect;
        /// Number of I/O threads. Each handles its connections from read to write, including appends. With SYNC_FLUSH,
        /// a broker has one extra thread for connections that arrive while all the others wait for the disk.
        pub io_threads: u32 = "ioThreads" [1..=1024] (env) => (env.cores / 2).clamp(1, env.memory.budget_from(1, 8)), own;
        /// Maximum frame size in bytes, including the length field. A larger frame closes the connection.
        pub frame_bytes_max: u32 = "frameBytesMax" in Bytes [1024..=1073741824] => 16 * 1024 * 1024, own;
        /// Maximum number of connections; further connections are closed immediately.
        pub connections_max: u32 = "connectionsMax" [1..=10000000] (env) => env.memory.budget(4096, 65_536), own;
        /// Maximum number of bytes read from one connection before other connections are served. As many again may be
        /// read to complete a large request.
        pub turn_bytes_max: u32 = "turnBytesMax" in Bytes [1024..=1073741824] {AtLeast(4096)} => 256 * 1024, own;
        /// Maximum number of requests read from one connection before other connections are served.
        pub turn_frames_max: u32 = "turnFramesMax" [1..=1000000] => 1024, own;
        /// Total memory in bytes for partially received frames. Near the limit, large frames are read one at a time.
        /// Above it, the connection with the oldest partial frame is closed. At a proxy, also the memory for large gRPC
        /// requests.
        pub unfinished_bytes_max: u64 = "unfinishedBytesMax" in Bytes [1048576..=1099511627776] (env) => env.memory.budget_from(32 << 20, 96 << 20), own;
        /// Unsent bytes above which the server stops reading from a connection until the client catches up.
        pub output_bytes_max: u64 = "outputBytesMax" in Bytes [65536..=1099511627776] => 4 * 1024 * 1024, own;
        /// Unsent bytes above which no more requests are sent to a client. Responses beyond the limit use a pool of
        /// eight times this size that all connections share; a connection that finds the pool exhausted is closed.
        /// While all connections together have four times this size unsent, each must read its responses before it gets
        /// more. At a proxy, also the limit on the unread responses of a gRPC connection.
        pub outbox_bytes_max: u64 = "outboxBytesMax" in Bytes [65536..=1099511627776] (env) => env.memory.budget_from(8 << 20, 64 << 20), own;
    }
}
