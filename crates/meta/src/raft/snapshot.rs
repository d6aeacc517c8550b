//! The stored and sent form of the replicated state.
//!
//! A snapshot is `magic (8 bytes) | version u32 | length u32 | CRC-32 of the
//! body u32 | body`, integers little-endian, the body serde's through
//! [`holdfast_types::codec`]. Enums in it are append-only; a changed struct raises the version.

use super::repr::{LogIdRepr, StoredMembershipRepr};
use super::state::{CachedResponse, ReplicatedState};
use crate::{
    Catalogue, FeatureLevel,
    catalogue::{
        AttachmentGenerations, Drains, PlacementState, RepairState, ReservationTables,
        RoutingState, SecurityState, UnconfirmedVolumes, VolumeUsers,
    },
};
use holdfast_types::codec;
use serde::{Deserialize, Serialize};
use std::{borrow::Cow, collections::VecDeque, sync::Arc};

/// First bytes of a snapshot.
const MAGIC: [u8; 8] = *b"HFcatlg\0";
/// Version of a catalogue that needs no care; 1 was a file of one node alone.
const PLAIN: u32 = 2;
/// Version with what the catalogue has of [`RepairState`].
const WITH_REPAIR_STATE: u32 = 3;
/// Version with [`RoutingState`] behind that.
const WITH_ROUTES: u32 = 4;
/// Version with [`ReservationTables`] behind that.
const WITH_RESERVATIONS: u32 = 5;
/// Version with [`UnconfirmedVolumes`] behind that.
const WITH_UNCONFIRMED: u32 = 6;
/// Version with [`PlacementState`] behind that.
const WITH_PLACEMENT: u32 = 7;
/// Version with [`AttachmentGenerations`] behind that.
const WITH_ATTACHMENT_GENERATIONS: u32 = 8;
/// Version with [`VolumeUsers`] behind that.
const WITH_USAGE: u32 = 9;
/// Version with [`SecurityState`] behind that.
const WITH_SECURITY: u32 = 10;
/// Version with [`Drains`] behind that; the highest that is understood.
const VERSION: u32 = 11;
/// Bytes before the body.
const HEADER_BYTES: usize = 20;
/// Largest body accepted: bounds what a damaged length, or a peer, can make us allocate. The
/// largest catalogue that the limits of its lists allow takes less.
const BODY_BYTES_MAX: usize = 256 << 20;
/// Largest snapshot.
pub(crate) const SNAPSHOT_BYTES_MAX: usize = HEADER_BYTES + BODY_BYTES_MAX;

/// Why a snapshot cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecodeError {
    /// Not a snapshot.
    #[error("not a catalogue")]
    Foreign,
    /// Written by a later version.
    #[error("catalogue format {found} is newer than {VERSION}; upgrade holdfast")]
    Newer {
        /// Its version.
        found: u32,
    },
    /// Written by an earlier version.
    #[error(
        "catalogue format {found} is older than {PLAIN} and comes from a release without \
         clusters; it cannot be upgraded: copy the data out with that release"
    )]
    Older {
        /// Its version.
        found: u32,
    },
    /// Cut short, or changed since it was written.
    #[error("the catalogue is damaged: {0}")]
    Damaged(String),
}

/// The body of [`PLAIN`]. Those of later versions have more behind it.
#[derive(Serialize, Deserialize)]
struct Body<'a> {
    last: Option<LogIdRepr>,
    membership: StoredMembershipRepr,
    catalogue: Cow<'a, Catalogue>,
    answers: Cow<'a, VecDeque<CachedResponse>>,
}

/// The snapshot of `state`.
#[must_use]
pub(crate) fn encode(state: &ReplicatedState) -> Vec<u8> {
    let Catalogue {
        repair_state: care,
        routes,
        reservation_tables: claims,
        unconfirmed: doubts,
        placement: places,
        attachment_generations,
        usage: uses,
        security,
        drains,
        stored_level,
        ..
    } = state.catalogue.as_ref();
    let mut body = codec::encode(&Body {
        last: state.last.map(Into::into),
        membership: (&state.membership).into(),
        catalogue: Cow::Borrowed(state.catalogue.as_ref()),
        answers: Cow::Borrowed(&state.answers),
    });
    // The lowest that has room for everything: earlier releases can read it, too.
    let version = match (care.is_empty(), routes.is_empty(), claims.is_empty()) {
        _ if *stored_level >= FeatureLevel::V3 => VERSION,
        _ if !security.is_empty() => WITH_SECURITY,
        _ if !uses.is_empty() => WITH_USAGE,
        _ if !attachment_generations.is_empty() => WITH_ATTACHMENT_GENERATIONS,
        _ if !places.is_empty() => WITH_PLACEMENT,
        _ if !doubts.is_empty() => WITH_UNCONFIRMED,
        (_, _, false) => WITH_RESERVATIONS,
        (_, false, true) => WITH_ROUTES,
        (false, true, true) => WITH_REPAIR_STATE,
        (true, true, true) => PLAIN,
    };
    if version >= WITH_REPAIR_STATE {
        body.extend(codec::encode(care));
    }
    if version >= WITH_ROUTES {
        body.extend(codec::encode(routes));
    }
    if version >= WITH_RESERVATIONS {
        body.extend(codec::encode(claims));
    }
    if version >= WITH_UNCONFIRMED {
        body.extend(codec::encode(doubts));
    }
    if version >= WITH_PLACEMENT {
        body.extend(codec::encode(places));
    }
    if version >= WITH_ATTACHMENT_GENERATIONS {
        body.extend(codec::encode(attachment_generations));
    }
    if version >= WITH_USAGE {
        body.extend(codec::encode(uses));
    }
    if version >= WITH_SECURITY {
        body.extend(codec::encode(security));
    }
    if version >= VERSION {
        body.extend(codec::encode(&(true, drains)));
    }
    assert!(body.len() <= BODY_BYTES_MAX, "the catalogue's limits bound its size");
    let mut out = Vec::with_capacity(HEADER_BYTES + body.len());
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&version.to_le_bytes());
    out.extend_from_slice(&(body.len() as u32).to_le_bytes());
    out.extend_from_slice(&crc32fast::hash(&body).to_le_bytes());
    out.extend_from_slice(&body);
    out
}

/// The state in `snapshot`.
pub(crate) fn decode(snapshot: &[u8]) -> Result<ReplicatedState, DecodeError> {
    let Some((header, body)) = snapshot.split_at_checked(HEADER_BYTES) else {
        return Err(DecodeError::Foreign);
    };
    if header[..8] != MAGIC {
        return Err(DecodeError::Foreign);
    }
    let word = |at: usize| {
        u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]])
    };
    let version = word(8);
    match version {
        PLAIN..=VERSION => {}
        found if found < PLAIN => return Err(DecodeError::Older { found }),
        found => return Err(DecodeError::Newer { found }),
    }
    let len = word(12) as usize;
    if len > BODY_BYTES_MAX || len != body.len() {
        return Err(DecodeError::Damaged(format!("{} bytes instead of {len}", body.len())));
    }
    if crc32fast::hash(body) != word(16) {
        return Err(DecodeError::Damaged("its checksum does not match".to_owned()));
    }
    let damaged = |error: codec::CodecError| DecodeError::Damaged(error.to_string());
    // What a version has behind the one before, and what there is none of in it. Pairs are stored as what is
    // in them, one behind the other.
    type OptionalSections = (
        (RepairState, RoutingState),
        (ReservationTables, UnconfirmedVolumes),
        (PlacementState, AttachmentGenerations, VolumeUsers),
    );
    let (mut security, mut drains) = (SecurityState::default(), Drains::default());
    let (body, parts): (Body<'static>, OptionalSections) = match version {
        PLAIN => (
            codec::decode::<_, BODY_BYTES_MAX>(body).map_err(damaged)?,
            OptionalSections::default(),
        ),
        WITH_REPAIR_STATE => {
            let (body, care) = codec::decode::<_, BODY_BYTES_MAX>(body).map_err(damaged)?;
            (body, ((care, RoutingState::default()), Default::default(), Default::default()))
        }
        WITH_ROUTES => {
            let (body, cared) = codec::decode::<_, BODY_BYTES_MAX>(body).map_err(damaged)?;
            (body, (cared, Default::default(), Default::default()))
        }
        WITH_RESERVATIONS => {
            let (body, cared, claims) =
                codec::decode::<_, BODY_BYTES_MAX>(body).map_err(damaged)?;
            (body, (cared, (claims, UnconfirmedVolumes::default()), Default::default()))
        }
        WITH_UNCONFIRMED => {
            let (body, cared, said) = codec::decode::<_, BODY_BYTES_MAX>(body).map_err(damaged)?;
            (body, (cared, said, Default::default()))
        }
        WITH_PLACEMENT => {
            let (body, cared, said, places) =
                codec::decode::<_, BODY_BYTES_MAX>(body).map_err(damaged)?;
            (
                body,
                (cared, said, (places, AttachmentGenerations::default(), VolumeUsers::default())),
            )
        }
        WITH_ATTACHMENT_GENERATIONS => {
            let (body, cared, said, places, attachment_generations) =
                codec::decode::<_, BODY_BYTES_MAX>(body).map_err(damaged)?;
            (body, (cared, said, (places, attachment_generations, VolumeUsers::default())))
        }
        WITH_USAGE => codec::decode::<_, BODY_BYTES_MAX>(body).map_err(damaged)?,
        WITH_SECURITY => {
            let before;
            (before, security) = codec::decode::<_, BODY_BYTES_MAX>(body).map_err(damaged)?;
            before
        }
        _ => {
            let before;
            (before, security, (_, drains)) =
                codec::decode::<(_, _, (bool, _)), BODY_BYTES_MAX>(body).map_err(damaged)?;
            before
        }
    };
    let mut catalogue = body.catalogue.into_owned();
    let (cared, said, placed) = parts;
    (catalogue.repair_state, catalogue.routes) = cared;
    (catalogue.reservation_tables, catalogue.unconfirmed) = said;
    (catalogue.placement, catalogue.attachment_generations, catalogue.usage) = placed;
    (catalogue.security, catalogue.drains) = (security, drains);
    if version == VERSION {
        catalogue.stored_level = FeatureLevel::V3;
    }
    Ok(ReplicatedState {
        last: body.last.map(Into::into),
        membership: body.membership.into(),
        catalogue: Arc::new(catalogue),
        answers: body.answers.into_owned(),
    })
}

#[cfg(test)]
mod tests;
