//! Tools that run without a broker.
