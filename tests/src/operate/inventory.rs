//! The volumes of a cluster at one time, for comparisons before and after a command.

use super::failure::Checked;
use super::site::{Site, items, text};
use serde_json::Value;
use std::collections::BTreeMap;

/// The fields of a volume's status that change only on request, as JSON pointers.
const SETTINGS: [&str; 8] = [
    "/name",
    "/size_bytes",
    "/stay",
    "/attachment",
    "/min_replicas",
    "/replicas_wanted",
    "/placement/reserve",
    "/backups/protected_to",
];

pub(super) fn field<'a>(volume: &'a Value, pointer: &str) -> &'a Value {
    volume.pointer(pointer).unwrap_or(&Value::Null)
}

pub(super) fn is_in_trash(volume: &Value) -> bool {
    !volume["stay"].is_null()
}

/// The live and the deleted volumes by id, each as the API lists it.
#[derive(Clone, Debug, Default)]
pub(super) struct Inventory(pub(super) BTreeMap<String, Value>);

impl Inventory {
    /// The volume with this id, or null.
    pub(super) fn get(&self, id: &str) -> &Value {
        self.0.get(id).unwrap_or(&Value::Null)
    }

    pub(super) fn live(&self) -> impl Iterator<Item = &Value> {
        self.0.values().filter(|it| !is_in_trash(it))
    }

    pub(super) fn named(&self, name: &str) -> Option<&Value> {
        self.live().find(|it| it["name"] == name)
    }

    /// Describes the first volume other than `except` that differs in `later`. A volume that has left
    /// the trash for good does not count, because that needs no request.
    pub(super) fn change(&self, later: &Inventory, except: Option<&str>) -> Option<String> {
        self.0.iter().filter(|(id, _)| Some(id.as_str()) != except).find_map(|(id, old)| {
            let new = later.get(id);
            let differs = |it: &&str| match *it {
                // A default minimum rises with the replica set.
                "/min_replicas" => field(old, it).as_u64() > field(new, it).as_u64(),
                _ => field(old, it) != field(new, it),
            };
            let setting = SETTINGS.into_iter().find(differs)?;
            let (name, from, to) = (&old["name"], field(old, setting), field(new, setting));
            (!is_in_trash(old) || !new.is_null())
                .then(|| format!("{setting} of volume {name} ({id}) from {from} to {to}"))
        })
    }
}

impl Site {
    /// It omits views and the temporary volumes of drills, which come and go without a request.
    pub(super) async fn inventory(&self) -> Checked<Inventory> {
        // This list waits until the node has applied all changes, so it comes first.
        let trash = self.get("list_deleted_volumes", &[]).await?;
        let live = self.get("list_volumes", &[]).await?;
        let lasts = |it: &&Value| {
            let name = text(&it["name"]);
            it["phase"] != "deleting" && !name.contains('@') && !name.contains("drill")
        };
        let all = items(&live).iter().filter(lasts).chain(items(&trash));
        Ok(Inventory(all.map(|it| (text(&it["id"]).to_owned(), it.clone())).collect()))
    }
}
