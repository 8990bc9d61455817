//! Registers the converters, which `ottla-data` implements.

use crate::api::Catalog;

/// Adds every converter.
pub(crate) fn register(catalog: &mut Catalog) {
    catalog.converters.extend(ottla_data::converter::plugins());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{Data, Environment, Part};

    #[tokio::test]
    async fn the_string_converter_reports_each_conversion_that_replaces_characters() {
        let mut catalog = Catalog::default();
        register(&mut catalog);
        let plugin = catalog.converter("StringConverter").unwrap();
        let clock = ottla_core::base::TokioClock::starting_at(0);
        let environment = Environment { sandbox: std::sync::Arc::default(), clock };
        let create = |encoding: &str| {
            let raw = [("converter.encoding".to_owned(), encoding.to_owned())].into();
            let config = (plugin.definition)().parse(raw).unwrap();
            (plugin.create)(&config, Part::Value, &environment).unwrap()
        };
        let mut reader = create("UTF-8");
        for (bytes, expected) in [(&b"caf\xe9"[..], true), ("é\u{fffd}".as_bytes(), false)] {
            reader.deserialize("t", Some(bytes.into())).await.unwrap();
            assert_eq!(reader.replaced_characters(), expected, "{bytes:?}");
        }
        let mut writer = create("ISO-8859-1");
        for (text, expected) in [("€", true), ("é?", false)] {
            writer.serialize("t", &Data::schemaless(text.into())).await.unwrap();
            assert_eq!(writer.replaced_characters(), expected, "{text}");
        }
    }
}
