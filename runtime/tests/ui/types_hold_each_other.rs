use anabranch::Data;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
struct Folder(Vec<Entry>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
enum Entry {
    File,
    Folder(Folder),
}

fn main() {}
