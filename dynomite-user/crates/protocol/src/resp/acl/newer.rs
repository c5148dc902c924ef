//! The names in rules that the command table lacks: commands and categories of later releases of Redis and Valkey, and of modules.
//! An ACL file is checked without a datastore, so a name must be listed here unless it has the dot of a module's command.

use crate::resp::learned;

/// These are the commands of Redis 8.8 and Valkey 9.1.
const COMMANDS: &str = "\
    arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop arring arscan \
    arseek arset client|capa client|import-source cluster|cancelslotmigrations cluster|flushslot cluster|getslotmigrations \
    cluster|migrateslots cluster|migration cluster|slot-stats cluster|syncslots clusterscan commandlog commandlog|get \
    commandlog|help commandlog|len commandlog|reset delex delifeq digest hexpire hexpireat hexpiretime hgetdel hgetex hotkeys \
    hotkeys|get hotkeys|help hotkeys|reset hotkeys|start hotkeys|stop hpersist hpexpire hpexpireat hpexpiretime hpttl hsetex httl \
    increx msetex script|show trimslots vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr \
    vsim xackdel xcfgset xdelex xidmprecord xnack";

const CATEGORIES: &str = "@array @bloom @cms @cuckoo @json @search @tdigest @timeseries @topk";

pub fn is_known(name: &str) -> bool {
    let is_of_module = !name.starts_with('@')
        && name.split_once('.').is_some_and(|(module, rest)| !module.is_empty() && !rest.is_empty());
    is_of_module
        || COMMANDS.split(' ').chain(CATEGORIES.split(' ')).any(|known| known == name)
        || learned::rows().any(|row| row.name == name)
}
