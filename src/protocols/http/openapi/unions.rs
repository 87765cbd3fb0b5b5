//! Describes each union as one object that has the fields of all its variants. From a `oneOf`,
//! openapi-generator makes Java classes that fail to parse, or that know only the last variant.

use std::mem::take;

use utoipa::openapi::schema::{Object, Schema};
use utoipa::openapi::{Components, RefOr};

/// The field that names the variant of an operation in a multi.
const TAG: &str = "op";

struct UnionVariant {
    /// How the descriptions of fields refer to this variant.
    label: String,
    object: Object,
}

/// Replaces the unions among the schemas.
pub(super) fn flatten(components: &mut Components) {
    let schemas = &mut components.schemas;
    let lookups =
        [("Without `since`", "Service"), ("With `since`", "ServiceDelta")].map(|(label, name)| {
            UnionVariant { label: label.to_owned(), object: to_object(&schemas[name]) }
        });

    let RefOr::T(Schema::OneOf(ops)) = &schemas["Op"] else { unreachable!("`Op` is an enum") };
    let ops: Vec<UnionVariant> = ops.items.iter().map(tagged_variant).collect();

    for (name, variants) in [("ServiceAnswer", &lookups[..]), ("Op", &ops[..])] {
        let mut merged = merge(variants);
        if let Some(RefOr::T(Schema::OneOf(union))) = schemas.remove(name) {
            merged.description = union.description;
        }
        schemas.insert(name.to_owned(), RefOr::T(Schema::Object(merged)));
    }
}

fn to_object(schema: &RefOr<Schema>) -> Object {
    let RefOr::T(Schema::Object(object)) = schema else { unreachable!("expected a plain schema") };
    object.clone()
}

/// Labels a variant with the value of its tag, which also takes over the variant's description.
fn tagged_variant(schema: &RefOr<Schema>) -> UnionVariant {
    let mut object = to_object(schema);
    let mut tag = to_object(&object.properties[TAG]);
    let value = tag.enum_values.iter().flatten().find_map(|value| value.as_str());
    let label = format!("`{}`", value.unwrap_or_default());

    tag.description = object.description.take();
    object.properties.insert(TAG.to_owned(), RefOr::T(Schema::Object(tag)));
    UnionVariant { label, object }
}

fn merge(variants: &[UnionVariant]) -> Object {
    let mut merged = Object::new();
    for (name, field) in variants.iter().flat_map(|variant| &variant.object.properties) {
        match merged.properties.get_mut(name) {
            Some(RefOr::T(Schema::Object(Object { enum_values: Some(values), .. }))) => {
                values.extend(to_object(field).enum_values.unwrap_or_default());
            }
            Some(_) => {}
            None => {
                merged.properties.insert(name.clone(), field.clone());
            }
        }
    }

    for (name, field) in &mut merged.properties {
        *description_mut(field) = describe_field(variants, name);
        if variants.iter().all(|variant| variant.object.required.contains(name)) {
            merged.required.push(name.clone());
        }
    }
    merged
}

/// Combines the descriptions of a field, and says to which variants each of them applies.
fn describe_field(variants: &[UnionVariant], name: &str) -> String {
    let mut groups: Vec<(Vec<&str>, String)> = Vec::new();
    for UnionVariant { label, object } in variants {
        let Some(mut field) = object.properties.get(name).cloned() else { continue };
        let text = take(description_mut(&mut field));
        match groups.iter_mut().find(|(_, known)| *known == text) {
            Some((labels, _)) => labels.push(label.as_str()),
            None => groups.push((vec![label.as_str()], text)),
        }
    }

    let texts = groups.into_iter().map(|(labels, text)| {
        if labels.len() == variants.len() { text } else { format!("{}: {text}", labels.join(", ")) }
    });
    texts.collect::<Vec<_>>().join(" ")
}

fn description_mut(field: &mut RefOr<Schema>) -> &mut String {
    match field {
        RefOr::Ref(reference) => &mut reference.description,
        RefOr::T(Schema::Object(object)) => object.description.get_or_insert_default(),
        RefOr::T(Schema::Array(array)) => array.description.get_or_insert_default(),
        RefOr::T(_) => unreachable!("no field of a union has such a schema"),
    }
}
