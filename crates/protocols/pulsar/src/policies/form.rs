//! The forms that the values of policies and dynamic settings have, and the check of a value against one.

use serde_json::{Map, Value};

/// What a value has to look like.
#[derive(Clone, Copy)]
pub(crate) enum Form {
    /// True or false.
    Flag,
    /// A whole number that is this or more.
    AtLeast(i64),
    /// Any number.
    Decimal,
    Text,
    /// A list of texts.
    Texts,
    OneOf(&'static [&'static str]),
    /// A list of some of these.
    SomeOf(&'static [&'static str]),
    /// An object with some of these fields.
    Fields(&'static [(&'static str, Form)]),
    /// None is accepted, for this reason.
    Unsupported(&'static str),
}

/// Any whole number.
pub(crate) const INTEGER: Form = Form::AtLeast(i64::MIN);

/// A whole number that is not negative.
pub(crate) const COUNT: Form = Form::AtLeast(0);

impl Form {
    /// The value as it is stored, or why `name` cannot have it. Some tools write numbers and flags as text.
    pub(crate) fn check(self, name: &str, value: &Value) -> Result<Value, String> {
        let wrong = |wanted: &str| format!("{value} is not a value of {name}: use {wanted}");
        let text = value.as_str().map(str::trim);
        match self {
            Form::Flag => {
                let flag = value.as_bool().or_else(|| text?.to_lowercase().parse().ok());
                flag.map(Value::from).ok_or_else(|| wrong("true or false"))
            }
            Form::AtLeast(least) => match number(value) {
                None => Err(wrong("a whole number")),
                // In the words that tools know.
                Some(number) if number < least => Err(format!("{name} must be {least} or more")),
                Some(number) => Ok(number.into()),
            },
            Form::Decimal => {
                let number = value.as_number().cloned().or_else(|| text?.parse().ok());
                number.map(Value::Number).ok_or_else(|| wrong("a number"))
            }
            Form::Text => text.map(|_| value.clone()).ok_or_else(|| wrong("a text")),
            Form::Texts => each(Form::Text, name, value.as_array().ok_or_else(|| wrong("a list"))?),
            Form::OneOf(all) => {
                let found = all.iter().find(|it| text.is_some_and(|t| t.eq_ignore_ascii_case(it)));
                found.map(|it| Value::from(*it)).ok_or_else(|| wrong(&format!("one of {all:?}")))
            }
            Form::SomeOf(all) => {
                each(Form::OneOf(all), name, value.as_array().ok_or_else(|| wrong("a list"))?)
            }
            Form::Fields(fields) => {
                object(fields, name, value.as_object().ok_or_else(|| wrong("a JSON object"))?)
            }
            Form::Unsupported(why) => Err(format!("{name} cannot be set: {why}")),
        }
    }
}

fn each(form: Form, name: &str, values: &[Value]) -> Result<Value, String> {
    values.iter().map(|value| form.check(name, value)).collect()
}

fn object(fields: &[(&str, Form)], name: &str, said: &Map<String, Value>) -> Result<Value, String> {
    let field = |(key, value): (&String, &Value)| match fields.iter().find(|it| it.0 == key) {
        // Clients write a field that has no value in these two ways.
        _ if value.is_null() || value == "" => Ok((key.clone(), value.clone())),
        Some((_, form)) => Ok((key.clone(), form.check(&format!("{name}.{key}"), value)?)),
        None => {
            let known: Vec<&str> = fields.iter().map(|it| it.0).collect();
            Err(format!("{name} has no field {key:?}: use {}", known.join(", ")))
        }
    };
    said.iter().map(field).collect()
}

/// A number, which some tools write as text.
pub(crate) fn number(value: &Value) -> Option<i64> {
    value.as_i64().or_else(|| value.as_str()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const QUOTA: Form = Form::Fields(&[
        ("limit", COUNT),
        ("active", Form::Flag),
        ("types", Form::SomeOf(&["Shared"])),
    ]);

    #[test]
    fn values_are_stored_with_their_own_types() {
        let said = json!({ "limit": "10", "active": "TRUE", "types": ["shared"], "new": null });
        let stored = json!({ "limit": 10, "active": true, "types": ["Shared"], "new": null });
        assert_eq!(QUOTA.check("quota", &said), Ok(stored));
    }

    #[test]
    fn a_refusal_names_the_field_and_what_it_takes() {
        for (said, why) in [
            (json!(5), "5 is not a value of quota: use a JSON object"),
            (json!({ "limit": 1.5 }), "1.5 is not a value of quota.limit: use a whole number"),
            (json!({ "limit": -1 }), "quota.limit must be 0 or more"),
            (json!({ "active": 1 }), "1 is not a value of quota.active: use true or false"),
            (
                json!({ "types": ["a"] }),
                r#""a" is not a value of quota.types: use one of ["Shared"]"#,
            ),
            (json!({ "limits": 1 }), r#"quota has no field "limits": use limit, active, types"#),
        ] {
            assert_eq!(QUOTA.check("quota", &said), Err(why.to_owned()));
        }
    }
}
