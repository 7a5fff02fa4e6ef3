//! The work of a master: uploading segments, and reclaiming space.
