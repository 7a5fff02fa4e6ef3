// How memory.c is built. The build script and the test include this file.

/// The functions run before the C library has set up the thread, where the stack protector has its value.
const COMPILER_FLAGS: [&str; 3] = ["-O2", "-fno-builtin", "-fno-stack-protector"];
const LINKER_FLAG: &str = "-Wl,--wrap=memcmp,--wrap=bcmp,--wrap=memcpy,--wrap=memmove";
