# Packages an existing binary. Use it through build-rpm.sh.
%global debug_package %{nil}
%global _build_id_links none
%global __os_install_post %{nil}

Name: raptormq
Version: %{raptormq_version}
Release: %{revision}
Summary: RocketMQ, rebuilt in Rust: one binary for every role
License: Apache-2.0
Requires: systemd, gawk
Requires(post,preun,postun): systemd
Requires(post): /usr/sbin/useradd

%description
Name server, controller, broker, proxy, web console and mqadmin for the clients
and stores of Apache RocketMQ.

%install
'%{checkout}/packaging/install-files.sh' '%{binary}' '%{buildroot}'
# rpm expects relative links, Debian absolute ones.
ln -sfn ../../../etc/raptormq '%{buildroot}/usr/lib/raptormq/conf'
# Three scripts may have the operator's -D options, such as the one that requires TLS.
find '%{buildroot}/usr/lib/raptormq/bin' -type f -printf '/usr/lib/raptormq/bin/%%P\n' |
  sed -E '/(runbroker|runserver|tools)[.]sh$/s/^/%%config(noreplace) /' > '%{_builddir}/scripts.list'

%post -f %{checkout}/packaging/scripts/postinst

%preun -f %{checkout}/packaging/scripts/prerm

%postun -f %{checkout}/packaging/scripts/postrm

%files -f %{_builddir}/scripts.list
/usr/bin/raptormq
%dir /usr/lib/raptormq
%dir /usr/lib/raptormq/bin
/usr/lib/raptormq/benchmark
/usr/lib/raptormq/conf
/usr/lib/systemd/system/raptormq-*
/usr/lib/sysusers.d/raptormq.conf
/usr/lib/tmpfiles.d/raptormq.conf
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/*/_mqadmin
/usr/share/man/man1/mqadmin.1.gz
/usr/share/raptormq
/usr/share/doc/raptormq
%license /usr/share/licenses/raptormq
%dir %verify(not mode group) /etc/raptormq
%config(noreplace) %verify(not mode group) /etc/raptormq/*
