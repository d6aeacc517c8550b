//! Who belongs to a cluster: its authority, certificates and tokens.
