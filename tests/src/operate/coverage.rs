//! Ties the test to the operations that the API declares, so that a new one cannot be forgotten.

use holdfast_api::operation::Operation;
use holdfast_api::operations;

/// The path parameters for which the administrator's routine reads have a value.
const PARAMETERS: [&str; 4] = ["{name}", "{node}", "{disk}", "{target}"];

pub(super) fn operation(id: &str) -> &'static Operation {
    operations::all()
        .find(|it| it.id == id)
        .unwrap_or_else(|| panic!("the API declares no operation {id}"))
}

pub(super) fn is_read(operation: &Operation) -> bool {
    operation.route.method.as_str() == "GET"
}

/// The index in [`PARAMETERS`] of each parameter of the operation's path.
pub(super) fn parameters(operation: &Operation) -> impl Iterator<Item = Option<usize>> {
    let names = operation.route.path.split('/').filter(|it| it.starts_with('{'));
    names.map(|name| PARAMETERS.iter().position(|it| *it == name))
}

/// Whether the operation is generated from its declaration alone.
pub(super) fn is_routine_read(operation: &Operation) -> bool {
    is_read(operation) && parameters(operation).all(|it| it.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The operations that no step sends by their id, each with the reason.
    const EXCUSED: [(&str, &str); 1] = [(
        "join_cluster",
        "a member refuses it, and each node joins through its seeds when it starts",
    )];

    #[test]
    fn every_api_operation_is_exercised_or_exempt() {
        let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/operate")).unwrap();
        let files = files
            .map(|it| it.unwrap().path())
            .filter(|it| it.is_file() && !it.ends_with("coverage.rs"));
        let steps: String = files.map(|it| std::fs::read_to_string(it).unwrap()).collect();
        let is_generated =
            |it: &Operation| is_routine_read(it) || steps.contains(&format!("\"{}\",", it.id));
        let mut others: Vec<_> =
            operations::all().filter(|it| !is_generated(it)).map(|it| it.id).collect();
        others.sort_unstable();
        assert_eq!(
            others,
            EXCUSED.map(|(id, _)| id),
            "add a step (docs/development/whole-product-test.md), or an entry to EXCUSED"
        );
    }
}
