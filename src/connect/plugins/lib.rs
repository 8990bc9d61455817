//! The plugins that a worker has.

use ottla_connect_api::Catalog;

/// Every connector, converter, transform and predicate.
#[must_use]
pub fn catalog() -> Catalog {
    let mut catalog = Catalog::default();
    ottla_connect_cdc::register(&mut catalog);
    catalog.converters.extend(ottla_data::converter::plugins());
    ottla_connect_datagen::register(&mut catalog);
    ottla_connect_elasticsearch::register(&mut catalog);
    ottla_connect_file::register(&mut catalog);
    ottla_connect_http::sink::register(&mut catalog);
    ottla_connect_iceberg::register(&mut catalog);
    ottla_connect_jdbc::register(&mut catalog);
    ottla_connect_s3::register(&mut catalog);
    ottla_connect_transform::register(&mut catalog);
    catalog
}
