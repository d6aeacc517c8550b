//! The test that derives `openapi.json` (OpenAPI 3.1) from the declarations of the operations. The
//! server embeds the committed file, so that no build of the program compiles the schemas.

use crate::{
    operation::Operation,
    operations,
    types::{ErrorBody, VolumePatch, standard_names},
};
use serde_json::{Value, json};
use utoipa::{
    IntoParams, ToSchema,
    openapi::{RefOr, Schema},
};

const ABOUT: &str = "Manages a Holdfast cluster. Requests can be sent to any node. In a secure \
    cluster, requests over TCP need TLS and a token with one of the operation's `x-roles`. \
    Otherwise, anyone who can reach the address has full access.";

/// What the document says about an operation besides its route.
#[derive(Debug)]
pub(crate) struct Documentation {
    pub(crate) tag: &'static str,
    pub(crate) summary: &'static str,
    pub(crate) describe: fn(&mut Description),
}

/// Collects the parameters, bodies and schemas of one operation.
#[derive(Default)]
pub struct Description {
    parameters: Vec<Value>,
    request: Option<Value>,
    response: Value,
    schemas: Vec<(String, RefOr<Schema>)>,
}

impl Description {
    pub(crate) fn path_parameter(&mut self, name: &str) {
        let schema = json!({ "type": "string" });
        self.parameters
            .push(json!({ "name": name, "in": "path", "required": true, "schema": schema }));
    }

    pub(crate) fn query<T: IntoParams>(&mut self) {
        self.parameters.extend(T::into_params(|| None).iter().map(|parameter| json!(parameter)));
    }

    pub(crate) fn request<T: ToSchema>(&mut self) {
        self.request = Some(json_content(self.reference::<T>()));
    }

    pub(crate) fn response<T: ToSchema>(&mut self) {
        self.response["content"] = json_content(self.reference::<T>());
    }

    pub(crate) fn list_response<T: ToSchema>(&mut self) {
        self.response["content"] = json_content(array_of(self.reference::<T>()));
    }

    pub(crate) fn text_response(&mut self) {
        self.response["content"] = json!({ "text/plain": { "schema": { "type": "string" } } });
    }

    pub(crate) fn response_header(&mut self, name: &str, about: &str) {
        self.response["headers"][name] =
            json!({ "description": about, "schema": { "type": "string" } });
    }

    /// Records the schemas of `T` and of the types in it, and returns a reference to that of `T`.
    fn reference<T: ToSchema>(&mut self) -> Value {
        T::schemas(&mut self.schemas);
        self.add_schema(&T::name(), T::schema())
    }

    fn add_schema(&mut self, name: &str, schema: RefOr<Schema>) -> Value {
        self.schemas.push((name.to_owned(), schema));
        json!({ "$ref": format!("#/components/schemas/{name}") })
    }
}

fn json_content(schema: Value) -> Value {
    json!({ "application/json": { "schema": schema } })
}

fn array_of(items: Value) -> Value {
    json!({ "type": "array", "items": items })
}

/// Returns the operation object, and adds the schemas that it refers to.
fn describe(operation: &Operation, schemas: &mut Value) -> Value {
    let route = &operation.route;
    let mut parts =
        Description { response: json!({ "description": "" }), ..Description::default() };
    (operation.documentation.describe)(&mut parts);
    let error =
        json!({ "description": "", "content": json_content(parts.reference::<ErrorBody>()) });
    let mut object = json!({
        "operationId": operation.id,
        "tags": [operation.documentation.tag],
        "summary": operation.documentation.summary.trim(),
        "responses": { "200": parts.response, route.error_status: error },
    });
    if !route.public {
        object["x-roles"] = route.role_names().into();
    }
    if !parts.parameters.is_empty() {
        object["parameters"] = parts.parameters.into();
    }
    if let Some(content) = parts.request {
        object["requestBody"] = json!({ "required": true, "content": content });
    }
    for (name, schema) in parts.schemas {
        if schemas.get(&name).is_none() {
            schemas[name] = json!(schema);
        }
    }
    object
}

/// Adds the fields of `T` to the schema `name`, as optional ones because earlier releases omit them.
pub(crate) fn extend_schema<T: ToSchema>(schemas: &mut Value, name: &str) {
    let mut nested = Vec::new();
    T::schemas(&mut nested);
    for (name, schema) in nested {
        schemas[name] = json!(schema);
    }
    for (field, schema) in json!(T::schema())["properties"].as_object().into_iter().flatten() {
        schemas[name]["properties"][field] = schema.clone();
    }
}

/// Lists the settings as fields of each request that has them. As a reference in an `allOf`, they could
/// not be combined with the request's refusal of unknown fields.
fn inline_settings(schemas: &mut Value) {
    for name in ["ChangeSettings", "CreateVolume", "RestoreVolume"] {
        let parts = schemas[name]["allOf"].as_array().unwrap();
        let mut own = parts.iter().find(|it| it["properties"].is_object()).unwrap().clone();
        own["description"] = schemas[name]["description"].clone();
        own["additionalProperties"] = false.into();
        schemas[name] = own;
        extend_schema::<VolumePatch>(schemas, name);
    }
}

fn openapi() -> Value {
    let (mut paths, mut schemas) = (Value::Null, Value::Null);
    for operation in operations::all() {
        let object = describe(operation, &mut schemas);
        let method = operation.route.method.as_str().to_ascii_lowercase();
        if let Some((path, id)) = operation.route.alias {
            paths[path][&method] = object.clone();
            paths[path][&method]["operationId"] = id.into();
        }
        paths[operation.route.path][method] = object;
    }
    inline_settings(&mut schemas);
    standard_names::describe(&mut schemas);
    let mut document = json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Holdfast",
            "description": ABOUT,
            "license": { "name": env!("CARGO_PKG_LICENSE"), "identifier": env!("CARGO_PKG_LICENSE") },
            "version": env!("CARGO_PKG_VERSION"),
        },
        "components": { "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } } },
        "security": [{}, { "token": [] }],
    });
    document["paths"] = paths;
    document["components"]["schemas"] = schemas;
    document
}

#[test]
fn the_committed_document_matches_the_declarations() {
    let document = format!("{:#}\n", openapi());
    if document != crate::OPENAPI {
        std::fs::write(concat!(env!("CARGO_MANIFEST_DIR"), "/openapi.json"), document).unwrap();
        panic!("crates/api/openapi.json was outdated and has been rewritten; commit it");
    }
}
