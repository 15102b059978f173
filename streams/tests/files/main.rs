//! Files, tables and PostgreSQL as sources and sinks.
