//! The API's operations on backups.

impl holdfast_api::BackupApi for super::ApiService {}
