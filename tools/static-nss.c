/* Restricts a static binary to the name services that are built into glibc. Otherwise it would load the modules in the
 * machine's nsswitch.conf (systemd, mDNS, LDAP), which are built for another glibc and can crash it. */
#include <nss.h>

__attribute__((constructor)) static void use_builtin_name_services(void) {
    __nss_configure_lookup("hosts", "files dns");
    /* For `~` in paths, if HOME is not set. */
    __nss_configure_lookup("passwd", "files");
}
