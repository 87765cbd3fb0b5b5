/// Collects `entries` into a map.
///
/// Unlike `collect`, this does not sort the entries first. That sorting code is compiled once per
/// iterator type, which bloats the binary.
pub fn map_of<K, V, M: Default + Extend<(K, V)>>(entries: impl IntoIterator<Item = (K, V)>) -> M {
    let mut map = M::default();
    map.extend(entries);
    map
}
