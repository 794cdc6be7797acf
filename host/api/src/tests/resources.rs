//! A new method or route fails here until `host/api/resources.md` says what it uses, and how that is shared.

use crate::grpc::descriptors;
use crate::grpc::method::SERVICES;
use crate::http::routes::PATHS;

#[test]
fn manual_has_one_row_for_every_method_and_route() {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/resources.md");
    let page = std::fs::read_to_string(page).unwrap();
    let rows = page.lines().skip_while(|line| !line.starts_with("| Methods and paths")).skip(2);
    let mut listed = Vec::new();
    for cell in rows.map_while(|row| row.split('|').nth(1)) {
        for (service, names) in cell.split(". ").filter_map(|part| part.split_once(':')) {
            let names = names.split('`').skip(1).step_by(2);
            listed.extend(names.map(|name| format!("{} {name}", service.trim())));
        }
    }
    let mut served = Vec::from_iter(PATHS.map(|(path, _)| format!("HTTP {path}")));
    for service in descriptors::pool().services() {
        if service.package_name() == "instar.v1" || SERVICES.contains(&service.full_name()) {
            served.extend(service.methods().map(|it| format!("{} {}", service.name(), it.name())));
        }
    }
    listed.sort_unstable();
    served.sort_unstable();
    // Reflection has two versions.
    served.dedup();
    assert_eq!(listed, served);
}
