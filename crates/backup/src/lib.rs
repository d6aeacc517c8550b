//! Backups and continuous protection in object storage.
