//! What a row of the table of settings is, and the macro that makes the table and the struct from rows. Owns no setting.

use super::TABLE;
use crate::config::value::ValueError;

/// What a setting is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Name {
    /// Dotted name in the file.
    pub key: &'static str,
    /// Name of the flag, without its dashes.
    pub flag: &'static str,
}

impl Name {
    /// Name of the environment variable: `data.dir` is `THETIS_DATA_DIR`.
    pub fn env(self) -> String {
        format!("THETIS_{}", self.key.replace('.', "_").to_ascii_uppercase())
    }
}

/// One row of the table.
pub struct Setting {
    /// Its name.
    pub name: Name,
    /// The name under which it was released before, which keeps working.
    pub alias: Option<Name>,
    /// Text of the default.
    pub default: &'static str,
    /// What the text looks like.
    pub unit: &'static str,
    /// For a list, what stands between two items.
    pub separator: Option<&'static str>,
    /// What it does, what gets better and worse.
    pub meaning: &'static str,
    /// Checks a text and gives its canonical form.
    pub check: fn(&str) -> Result<String, ValueError>,
}

impl Setting {
    /// Its name, then its alias.
    pub fn names(&self) -> impl Iterator<Item = Name> {
        std::iter::once(self.name).chain(self.alias)
    }

    /// Every name and alias, with its row.
    pub fn all_names() -> impl Iterator<Item = (&'static Setting, Name)> {
        TABLE.iter().flat_map(|setting| setting.names().map(move |name| (setting, name)))
    }

    /// The row that has this key in its name or alias.
    pub fn by_key(key: &str) -> Option<(&'static Setting, Name)> {
        Setting::all_names().find(|(_, name)| name.key == key)
    }
}

/// Declares the settings of the listed modules. A macro cannot expand to fields of a struct, so the macro `rows` of each
/// module appends its rows and calls this one again, until the list is empty.
macro_rules! settings {
    ([$next:ident $(, $later:ident)*] $($rows:tt)*) => {
        $next::rows! { [$($later),*] $($rows)* }
    };
    ([] $(
        $(#[doc = $meaning:literal])+
        $field:ident: $type:ty {
            key: $key:literal, flag: $flag:literal, default: $default:literal
            $(, alias: ($alias_key:literal, $alias_flag:literal))?
            $(, within: ($min:expr, $max:expr))? $(,)?
        }
    )+) => {
        /// Everything that can be set, checked. Relations between settings are checked where the
        /// layers come together.
        #[derive(Clone, Debug, PartialEq)]
        #[non_exhaustive]
        pub struct Settings {
            $($(#[doc = $meaning])+ pub $field: $type,)+
        }

        /// All settings, in the order of the documentation.
        pub const TABLE: &[Setting] = &[$(Setting {
            name: Name { key: $key, flag: $flag },
            alias: settings!(@alias $($alias_key, $alias_flag)?),
            default: $default,
            unit: <$type as Value>::UNIT,
            separator: <$type as Value>::SEPARATOR,
            meaning: concat!($($meaning),+),
            check: |text| settings!(@read $type, text $(, $min, $max)?).map(|value| value.show()),
        }),+];

        impl Settings {
            /// The settings whose texts `text_of` gives by key.
            pub(crate) fn read<'a>(
                text_of: impl Fn(&'static str) -> &'a str,
            ) -> Result<Settings, ValueError> {
                // All are checked first. With a `?` at each field, each would get code that drops the fields before it.
                for setting in TABLE {
                    (setting.check)(text_of(setting.name.key))?;
                }
                Ok(Settings {
                    $($field: read::<$type>(text_of($key), None).expect("it was checked"),)+
                })
            }
        }
    };
    (@alias) => { None };
    (@alias $key:literal, $flag:literal) => { Some(Name { key: $key, flag: $flag }) };
    (@read $type:ty, $text:expr) => { read::<$type>($text, None) };
    (@read $type:ty, $text:expr, $min:expr, $max:expr) => {
        read::<$type>($text, Some(($min, $max)))
    };
}

pub(super) use settings;
