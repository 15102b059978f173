//! The OpenAPI 3.1 description of the routes.

use std::collections::BTreeMap;

use serde_json::{Value, json};

#[derive(Default)]
pub(super) struct OpenApi {
    paths: BTreeMap<String, BTreeMap<&'static str, Value>>,
}

impl OpenApi {
    pub(super) fn add(&mut self, path: &str, service: &str, operation: Operation) {
        let Operation { method, mut fields } = operation;
        fields["tags"] = json!([service]);
        fields["responses"]["200"]["description"] = json!("Success");
        fields["responses"]["default"] = json!({"$ref": "#/components/responses/Error"});
        self.paths.entry(path.to_owned()).or_default().insert(method, fields);
    }

    pub(super) fn document(&self) -> Value {
        let error = json!({"type": "object", "properties": {
            "message": {"type": "string"},
            "type": {"type": "string"},
            "param": {"type": ["string", "null"]},
        }});
        let schema = json!({"type": "object", "properties": {"error": error}});
        json!({
            "openapi": "3.1.0",
            "info": {"title": "Mobula services", "version": "1"},
            "paths": self.paths,
            "components": {"responses": {"Error": {
                "description": "After 503 the request has not run; after 502 or 504 it may have",
                "content": {"application/json": {"schema": schema}},
            }}},
        })
    }
}

/// The description of one route.
pub(crate) struct Operation {
    method: &'static str,
    fields: Value,
}

impl Operation {
    pub(crate) fn json(schema: Value) -> Self {
        Self::post(json!({"application/json": {"schema": schema}}))
    }

    pub(crate) fn upload() -> Self {
        Self::post(json!({"application/octet-stream": {}, "multipart/form-data": {}}))
    }

    pub(crate) fn query(schema: &Value) -> Self {
        let properties = schema["properties"].as_object().into_iter().flatten();
        let parameter = |(name, schema)| json!({"name": name, "in": "query", "schema": schema});
        let parameters: Vec<_> = properties.map(parameter).collect();
        Self { method: "get", fields: json!({"parameters": parameters}) }
    }

    pub(crate) fn answers(mut self, schema: Value) -> Self {
        self.fields["responses"]["200"]["content"]["application/json"]["schema"] = schema;
        self
    }

    /// `schema` describes the data of one event.
    pub(crate) fn streams(mut self, schema: Value) -> Self {
        self.fields["responses"]["200"]["content"]["text/event-stream"]["schema"] = schema;
        self
    }

    /// Adds a text that is read from the path or from a header.
    #[cfg(feature = "keyed")]
    pub(crate) fn parameter(mut self, place: &str, name: &str) -> Self {
        let mut parameters = self.fields["parameters"].as_array().cloned().unwrap_or_default();
        let (required, schema) = (place == "path", json!({"type": "string"}));
        parameters.push(json!({"name": name, "in": place, "required": required, "schema": schema}));
        self.fields["parameters"] = parameters.into();
        self
    }

    fn post(content: Value) -> Self {
        Self { method: "post", fields: json!({"requestBody": {"content": content}}) }
    }
}
